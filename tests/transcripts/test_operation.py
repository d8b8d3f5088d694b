"""Checks the output in docs/operate that needs more than a `console` block can offer, and that tests/hosts does not
cover.
"""

import contextlib
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from builds import cache
from launcher import TIMEOUT, free_ports, spawn, until
from samples import samples
from servers import LockCluster, clean_environment, lock_cluster
from shown_output import assert_shown

VARIABLES = clean_environment(LOCK_CONFIG=os.devnull, TZ="UTC")


def output(*command: str) -> str:
    result = subprocess.run(command, env=VARIABLES, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return result.stdout


def lockctl(cluster: LockCluster, arguments: str) -> list[str]:
    return ["lockctl", f"--endpoints={cluster.endpoints}", *arguments.split()]


def await_shown(page: str, after: str, attempt: Callable[[], str]) -> None:
    """Repeats `attempt` until it returns the block after these words, because a machine stall can spoil an attempt."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(AssertionError):
            assert_shown(page, after, attempt())
            return
        time.sleep(0.2)
    assert_shown(page, after, attempt())


@contextlib.contextmanager
def background(command: list[str], directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    with spawn(command, directory / "log", env=VARIABLES) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def server() -> Iterator[LockCluster]:
    with lock_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def members() -> Iterator[LockCluster]:
    """Three members that have not been started. Their data is on disk, because the status output shows the medium."""
    with tempfile.TemporaryDirectory(dir=cache("transcripts")) as directory:
        cluster = LockCluster(Path(directory), free_ports(3))
        yield cluster
        cluster.kill()


@contextlib.contextmanager
def holder(cluster: LockCluster, arguments: str) -> Iterator[None]:
    held = cluster.directory / "held"
    command = [*lockctl(cluster, f"run {arguments} -- sh -c"), "touch held; while test -e held; do sleep 0.1; done"]
    with background(command, cluster.directory) as process:
        until(lambda: held.exists() or process.poll() is not None, "the client holds the lock")
        yield
        held.unlink(missing_ok=True)
        process.wait(TIMEOUT)


def test_the_history_shows_a_wait_and_its_blocker(server: LockCluster) -> None:
    def history_after_wait() -> str:
        # The history records only holds and waits of at least 1 s.
        with holder(server, "--name backup db/schema"):
            command = lockctl(server, "run --name migrate db/schema -- sleep 1.5")
            waiter = spawn(command, server.directory / "log", env=VARIABLES)
            until(lambda: "still waiting" in server.lockctl("history").stdout, "migrate waits")
            time.sleep(0.5)
        waiter.wait(TIMEOUT)
        return output(*lockctl(server, "history --since 1h db/schema"))

    await_shown("operate/history", "The name is a prefix", history_after_wait)
    longest = "history --longest-waits --since yesterday"
    await_shown("operate/history", longest, lambda: output(*lockctl(server, longest)))


def test_the_history_shows_an_outage_that_exceeds_a_lease(server: LockCluster) -> None:
    def history_after_outage() -> str:
        with holder(server, "--lease 2s a"):
            # The member knows the start of an outage only if it has recorded a time with this session.
            time.sleep(0.5)
            server.terminate(1)
            time.sleep(2)
            server.start()
            server.wait_until_ready()
        return output(*lockctl(server, "history"))

    await_shown("operate/history", "## Outages", history_after_outage)


def test_the_http_service_becomes_ready(server: LockCluster, tmp_path: Path) -> None:
    if not shutil.which("curl"):
        pytest.skip("no curl")
    address = f"{server.host}:{free_ports(1)[0]}"
    with background(lockctl(server, f"serve --listen {address}"), tmp_path):
        await_shown("operate/http-service", "reached the cluster", lambda: output("curl", "-s", f"{address}/readyz"))


def test_a_restore_from_a_file_reports_the_move_to_new_hosts(members: LockCluster, tmp_path: Path) -> None:
    file = str(tmp_path / "plumeria.backup")
    members.start()
    until(lambda: members.lockctl("snapshot", "save", file).returncode == 0, "a backup file")
    members.kill()

    new = LockCluster(tmp_path, free_ports(3))
    new.data(1).mkdir()
    flags = [*new.flags(1), f"--old-data-dir={new.data(1)}", "--max-lease=15s"]
    assert_shown("operate/backup", "Check the time of the state", output("lock-server", "restore", file, *flags))


def test_the_status_shows_a_member_with_a_new_durability_mode(members: LockCluster) -> None:
    members.start()
    until(lambda: members.lockctl("members", "wait").returncode == 0, "all members")
    members.terminate(3)
    shutil.rmtree(members.data(3))
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        flags = ["--durability=ring", "--previous-durability=nvm", f"--memory-dir={memory}", "--log-mib=4"]
        members.launch(3, "lock-server", VARIABLES, *flags)
        await_shown("operate/members", "shows the progress", lambda: output(*lockctl(members, "status --wide")))
        members.kill()


def test_the_status_reports_a_deleted_data_directory(members: LockCluster) -> None:
    def status() -> str:
        return output(*lockctl(members, "status")).replace(str(members.data(3)), "/var/lib/plumeria")

    members.start()
    until(lambda: members.lockctl("members", "wait").returncode == 0, "all members")
    # The member can create a history file in the meantime.
    shutil.rmtree(members.data(3), ignore_errors=True)
    await_shown("operate/members", "## A data directory was deleted", status)


def test_init_names_the_member_that_is_not_running(members: LockCluster, tmp_path: Path) -> None:
    def first_report() -> str:
        with subprocess.Popen(command, env=VARIABLES, stderr=subprocess.PIPE, text=True) as process:
            line = process.stderr.readline()
            process.kill()
        return line

    # lockctl sends the code only when all members answer, so its value does not matter.
    (tmp_path / "bootstrap-code").write_text("0123456789abcdef")
    command = [*lockctl(members, "init"), str(tmp_path / "bootstrap-code")]
    members.start(1, 2)
    await_shown("operate/deploy", "member 3 is not running", first_report)


def test_the_applications_of_a_single_server_can_lock_but_cannot_manage_it(tmp_path: Path) -> None:
    def run(script: str) -> subprocess.CompletedProcess[str]:
        command = ["sh", "-ec", script]
        return subprocess.run(command, cwd=tmp_path, env=VARIABLES, capture_output=True, text=True, timeout=TIMEOUT)

    script = "".join(samples("docs/operate/deploy.md", "sh", "Deploy a single server"))
    setup, _install, init, first_lock = script.replace("ssh 10.0.0.1 ", "").splitlines()
    port, metrics_port = free_ports(2)
    run(setup.replace("10.0.0.1:7101", f"127.0.0.1:{port}")).check_returncode()

    # The member runs in place, because the install script needs root and systemd.
    config = tmp_path / "locks/member-1/plumeria.toml"
    config.write_text(
        config.read_text().replace("/etc/plumeria", str(config.parent)).replace("/var/lib", str(tmp_path))
    )
    server = ["lock-server", f"--config={config}", f"--metrics-listen=127.0.0.1:{metrics_port}", "--allow-volatile"]
    with background(server, tmp_path):
        run(init).check_returncode()
        assert run(first_lock).stdout == "mine\n"
        backup = run(first_lock.replace("run demo -- echo mine", "snapshot save backup"))
        assert backup.returncode == os.EX_NOPERM, backup.stderr
