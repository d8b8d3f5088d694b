"""Runs the commands in the table of docs/tutorial.md, each with a new database.

It installs the Java library in Maven's local repository.
"""

import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

import servers

ROOT = Path(__file__).resolve().parents[2]
COPIES = 4
LANGUAGES = ["Node", "Go", "Java", "Rust"]


@pytest.fixture(autouse=True)
def cluster(monkeypatch):
    with servers.lock_cluster(3) as cluster:
        monkeypatch.setenv("LOCK_ENDPOINTS", cluster.endpoints)
        yield


def command_of(language: str) -> str:
    page = (ROOT / "docs/tutorial.md").read_text()
    commands = dict(re.findall(r"^\| \[(\w+)\]\S+ \| `(cd .+?)` \|", page, re.MULTILINE))
    assert list(commands) == LANGUAGES, commands
    return commands[language]


def start(command: str, directory: Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        ["bash", "-c", command],
        cwd=directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def count_of(program: subprocess.Popen[str]) -> int:
    """Waits for a successful run, and returns the number that it prints."""
    output = program.communicate()[0]
    found = re.search(r"the counter is (\d+)$", output, re.MULTILINE)
    assert program.returncode == 0 and found, output
    return int(found[1])


# The first run builds the library.
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("language", LANGUAGES)
def test_counter_processes_take_turns_and_a_stale_token_is_rejected(language: str) -> None:
    command = command_of(language)
    parts = command.split(" && ")
    directory, again = ROOT / parts[0].removeprefix("cd "), parts[-1]
    database = directory / "tutorial.db"
    database.unlink(missing_ok=True)
    assert count_of(start(command, ROOT)) == 1

    copies = [start(again, directory) for _ in range(COPIES)]
    counts = sorted(count_of(copy) for copy in copies)
    assert counts == list(range(2, COPIES + 2)), counts

    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        [(seen,)] = db.execute("SELECT seen FROM plumeria_fences")
        assert seen >= COPIES, f"the fence has only token {seen}"
        # The row of a much later holder makes the next token stale.
        db.execute("UPDATE plumeria_fences SET seen = ?1, written = ?1", [seen + 2**40])
        stale = start(again, directory)
        output = stale.communicate()[0]
        assert stale.returncode != 0, output
        assert re.search(r"(has already seen token|has a greater token than) \d", output), output
        assert db.execute("SELECT n FROM counter").fetchall() == [(COPIES + 1,)]
    database.unlink()
