"""Runs the commands in the table of docs/tutorial.md, each with a new database.

    python3 tests/tutorial/counters.py [LANGUAGE]...

It needs lock-server in PATH, and installs the Java library in Maven's local repository.
"""

import os
import re
import shlex
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPIES = 4
# Set in the run of this script that has a cluster of its own.
HAS_CLUSTER = "PLUMERIA_TUTORIAL_CLUSTER"


def start(command: str, folder: Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        ["bash", "-c", command],
        cwd=folder,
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


def check(command: str) -> float:
    """Checks one command. Returns the duration of its first run in seconds."""
    parts = command.split(" && ")
    folder, again = ROOT / parts[0].removeprefix("cd "), parts[-1]
    database = folder / "tutorial.db"
    database.unlink(missing_ok=True)
    began = time.monotonic()
    assert count_of(start(command, ROOT)) == 1
    seconds = time.monotonic() - began

    copies = [start(again, folder) for _ in range(COPIES)]
    counts = sorted(count_of(copy) for copy in copies)
    assert counts == list(range(2, COPIES + 2)), counts

    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        [(seen,)] = db.execute("SELECT seen FROM plumeria_fences")
        assert seen >= COPIES, f"the fence has only token {seen}"
        # The row of a much later holder makes the next token stale.
        db.execute("UPDATE plumeria_fences SET seen = ?1, written = ?1", [seen + 2**40])
        stale = start(again, folder)
        output = stale.communicate()[0]
        assert stale.returncode != 0, output
        assert re.search(r"the fence has (a greater token than|token) \d", output), (
            output
        )
        assert db.execute("SELECT n FROM counter").fetchall() == [(COPIES + 1,)]
    database.unlink()
    return seconds


def main() -> None:
    if HAS_CLUSTER not in os.environ:
        script = shlex.join([sys.executable, *sys.argv])
        dev = ["lock-server", "dev", "--base-port=0", "--exec", script]
        os.execvpe(dev[0], dev, {**os.environ, HAS_CLUSTER: "1"})
    page = (ROOT / "docs/tutorial.md").read_text()
    commands = dict(
        re.findall(r"^\| \[(\w+)\]\S+ \| `(cd .+?)` \|", page, re.MULTILINE)
    )
    assert list(commands) == ["Node", "Go", "Java", "Rust"], commands
    for language in sys.argv[1:] or commands:
        seconds = check(commands[language])
        print(f"{language}: passed, first run in {seconds:.0f} s", flush=True)


if __name__ == "__main__":
    main()
