"""The scripts in the shell guide, and the translations of `flock 9`, do their work under the lock."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import samples
from launcher import TIMEOUT
from servers import clean_environment, lock_cluster
from shown_output import DOCS

# Prints its arguments if it has the token, the lock is held, and no other deployment runs. Then it fails.
DEPLOY = """#!/bin/sh
[ "$2" -gt 0 ] && mkdir running || exit
shift 2
env -u LOCKCTL_HELD lockctl run --try --quiet deploy -- true
[ $? -eq 75 ] && printf '%s\\n' "$@"
rmdir running
exit 3
"""
WORK = './deploy.sh --token "$LOCK_TOKEN" "$@"'
ARGUMENTS = ["two words", "--", "--try"]


def sample(containing: str) -> str:
    return samples.sample("docs/guides/shell.md", containing, "sh")


def translation(containing: str) -> str:
    page = (DOCS / "guides/coming-from-flock.md").read_text()
    (found,) = (text for text in re.findall(r"\| `(.*?)`", page) if containing in text)
    return re.sub(r"\bNAME\b", "deploy", found).replace("\\|", "|")


def run(script: str, directory: Path, *shell: str) -> tuple[int, list[str]]:
    """Returns the exit status and the output, and checks that the lock is free afterwards."""
    for name, text in (("script", script), ("deploy.sh", DEPLOY)):
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)
    with lock_cluster(1) as cluster:
        variables = clean_environment(LOCK_ENDPOINTS=cluster.endpoints, LOCK_CONFIG=os.devnull)
        variables["PATH"] = f"{directory}:{variables['PATH']}"
        command = [*shell, "./script", *ARGUMENTS]
        done = subprocess.run(command, cwd=directory, env=variables, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT)
        subprocess.check_call(["lockctl", "run", "--try", "deploy", "--", "true"], env=variables, timeout=TIMEOUT)
    return done.returncode, done.stdout.splitlines()


def test_the_manual_shows_no_shebang_line_with_lockctl_because_a_shell_would_ignore_it() -> None:
    assert [page.name for page in DOCS.rglob("*.md") if re.search(r"#!.*lockctl run", page.read_text())] == []


@pytest.mark.parametrize("shell", ["sh", "bash", "busybox"])
def test_a_script_re_executes_itself_once_under_the_lock(shell: str, tmp_path: Path) -> None:
    (tmp_path / "sh").symlink_to(shutil.which(shell) or pytest.skip(f"no {shell}"))
    for script in (sample("exec lockctl"), f"{translation('exec lockctl')}\n{WORK}"):
        assert run(script, tmp_path, "sh", "-eu") == (3, ARGUMENTS)
    assert run(sample("exec lockctl"), tmp_path) == (3, ARGUMENTS)


def test_a_script_runs_under_the_lock_of_its_caller(tmp_path: Path) -> None:
    assert run(sample("exec lockctl"), tmp_path, "lockctl", "run", "deploy", "--") == (3, ARGUMENTS)


def test_a_script_takes_the_lock_even_if_it_inherits_variables_from_a_finished_run(tmp_path: Path) -> None:
    inherit = 'eval "$(lockctl run deploy -- sh -c "export -p")"; exec "$@"'
    assert run(sample("exec lockctl"), tmp_path, "sh", "-c", inherit, "sh") == (3, ARGUMENTS)


def test_a_script_takes_the_lock_under_a_permit_of_the_same_name(tmp_path: Path) -> None:
    assert run(sample("exec lockctl"), tmp_path, "lockctl", "run", "--limit", "2", "deploy", "--") == (3, ARGUMENTS)


def test_parallel_calls_of_an_exported_function_take_turns(tmp_path: Path) -> None:
    _, hosts = run(sample("export -f"), tmp_path)
    assert sorted(hosts) == ["web1", "web2", "web3"]


def test_an_exported_function_keeps_its_argument_and_status(tmp_path: Path) -> None:
    script = f"job() {{ {WORK}; }}; n=$1; {translation('export -f')}"
    assert run(script, tmp_path, "bash") == (3, ARGUMENTS[:1])
