"""The guides' `text` blocks whose output needs more than one shell: a fault, a stream, or a network of its own."""

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from builds import TARGET
from launcher import TIMEOUT, spawn, until
from samples import sample
from servers import LockCluster, clean_environment, lock_cluster
from shown_output import assert_shown, matches
from workers import UNSHARE

# This command runs until the test ends it.
WORK = "sleep 600"
MIGRATION = """
import plumeria
with plumeria.Client(name="migrate") as client, client.lock("deploy/web"), client.lock("schema"):
    pass
"""


def block(guide: str, containing: str) -> str:
    return sample(f"docs/guides/{guide}.md", containing)


def assert_block(guide: str, containing: str, printed: str) -> None:
    assert matches(block(guide, containing), printed), f"{guide}.md does not show:\n{printed}"


class Terminal:
    """Runs commands beside a cluster."""

    def __init__(self, cluster: LockCluster, directory: Path, stack: contextlib.ExitStack) -> None:
        self.cluster, self.directory, self.stack = cluster, directory, stack
        self.variables = clean_environment(LOCK_ENDPOINTS=cluster.endpoints, LOCK_CONFIG=os.devnull)

    def run(self, command: str) -> str:
        """Returns the prompt, the command and its output."""
        words = shlex.split(command)
        output = subprocess.check_output(words, cwd=self.directory, env=self.variables, text=True, timeout=TIMEOUT)
        return f"$ {command}\n{output}"

    def start(self, job: str, command: str) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(spawn(shlex.split(command), self.directory / job, env=self.variables))
        self.stack.callback(process.terminate)
        return process

    def output(self, job: str) -> str:
        return (self.directory / job).read_text()

    def await_output(self, job: str, text: str) -> None:
        until(lambda: text in self.output(job), f"{text!r} from {job}")

    def await_lock(self, name: str, text: str) -> None:
        until(lambda: text in self.cluster.lockctl("inspect", name).stdout, f"{text!r} at the lock {name}")


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with lock_cluster(1) as cluster, contextlib.ExitStack() as stack:
        yield Terminal(cluster, tmp_path, stack)


def test_the_command_of_the_image_names_its_token_and_serves_a_lock(tmp_path: Path) -> None:
    if not shutil.which("unshare") or not shutil.which("ip"):
        pytest.skip("no unshare or no ip")
    if subprocess.run([*UNSHARE, "true"]).returncode != 0:
        pytest.skip("no right to create namespaces")
    command, shown = block("containers", "$ lockctl").removeprefix("$ ").split("\n", 1)
    script = f"""
        ip link set lo up
        {block("containers", "lock-server dev").strip()} > log &
        until grep -qs Ctrl-C log; do kill -0 $!; sleep 0.05; done
        {command}
    """
    variables = clean_environment(TMPDIR=".", LOCK_CONFIG=os.devnull, LOCK_SERVER_ALLOW_VOLATILE="true")
    words = [*UNSHARE, "bash", "-ec", script]
    printed = subprocess.check_output(words, cwd=tmp_path, env=variables, text=True, timeout=TIMEOUT)
    assert matches(shown, printed), printed
    assert_block("containers", "Ctrl-C", "\n".join((tmp_path / "log").read_text().splitlines()[-3:]))


def test_a_dead_teller_retains_its_locks_until_an_audit_recovers_it(terminal: Terminal) -> None:
    bank = TARGET / "debug/examples/bank"
    if not bank.exists():
        pytest.skip("no example 'bank'; the suite workspace-build builds it")
    (terminal.directory / "data").mkdir()
    command = f"'{bank}' {terminal.cluster.endpoints} data"
    teller = terminal.start("teller", f"{command} teller")
    # The teller caches the locks of each transfer.
    terminal.await_output("teller", "confirmed")
    teller.kill()
    until(lambda: "dead session" in terminal.run("lockctl sessions"), "the end of the lease")
    # The name of the group ends with a random id.
    printed = re.sub(r"bank/\w+", "bank/5f929942", terminal.run("lockctl sessions"))
    assert_shown("guides/recovery-groups", "## If no client of the group is left", printed)
    # The example has a lease of 2 s, so a pause of the machine can end an audit.
    until(lambda: terminal.start("audit", f"{command} audit").wait(TIMEOUT) == 0, "a complete audit")
    assert "sum 1000" in terminal.output("audit")
    until(lambda: "still holds" not in terminal.run("lockctl sessions"), "the end of the recovery")


def test_a_watch_shows_the_change_of_the_leader(terminal: Terminal) -> None:
    first = terminal.start("first", f"lockctl run --name web --value app1:8080 leader -- {WORK}")
    terminal.await_lock("leader", "app1:8080")
    terminal.start("second", f"lockctl run --name web --value app2:8080 leader -- {WORK}")
    terminal.await_lock("leader", "waits")
    terminal.start("watch", block("leaders", "lockctl watch"))
    terminal.await_output("watch", "app1:8080")
    first.terminate()
    terminal.await_output("watch", "app2:8080")
    assert_block("leaders", "granted", "\n".join(terminal.output("watch").splitlines()[-3:]))


def test_why_follows_a_chain_of_jobs(terminal: Terminal) -> None:
    terminal.start("backup", f"lockctl run --name backup schema -- {WORK}")
    terminal.await_lock("schema", "holds")
    terminal.start("migrate", shlex.join([sys.executable, "-c", MIGRATION]))
    terminal.await_lock("schema", "waits")
    terminal.start("release", f"lockctl run --name release deploy/web -- {WORK}")
    terminal.await_lock("deploy/web", "waits")
    assert_block("shell", "$ lockctl why deploy/web", terminal.run("lockctl why deploy/web"))


def test_an_outage_pauses_a_job_with_a_grace_and_ends_a_job_without_one(terminal: Terminal) -> None:
    # The script waits without a child process, which lockctl would also name.
    os.mkfifo(terminal.directory / "silence")
    (terminal.directory / "import.sh").write_text("#!/bin/sh\necho started\nread -r line < silence\n")
    (terminal.directory / "import.sh").chmod(0o755)
    terminal.start("grace", "lockctl run --outage-grace 10m a -- ./import.sh")
    plain = terminal.start("plain", "lockctl run b -- ./import.sh")
    terminal.await_output("grace", "started")
    terminal.await_output("plain", "started")
    terminal.cluster.kill()
    assert plain.wait(TIMEOUT) == 76
    terminal.await_output("grace", "paused")
    terminal.cluster.start()
    terminal.await_output("grace", "resumed")
    assert_block("outages", "the command is paused", terminal.output("grace").partition("started\n")[2])
    # The page's third line appears only if enough of the lease is left when the command has ended.
    shown = block("outages", "SIGTERM").splitlines()[:2]
    printed = terminal.output("plain").partition("started\n")[2].splitlines()[:2]
    assert matches("\n".join(shown), "\n".join(printed)), printed
