"""If the lock cluster loses data, tokens never decrease and the loss is reported."""

import contextlib
import signal
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import pytest

import plumeria
import servers
from bank_operator import Operator
from plumeria.sql import StaleToken, TokenRegressed, create_table, fenced
from plumeria.testing import Cluster


@pytest.fixture
def db(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(tmp_path / "counter.db")) as db:
        create_table(db)
        db.execute("CREATE TABLE counter AS SELECT 0 AS n")
        db.commit()
        yield db


@pytest.fixture
def locks() -> Iterator[servers.LockCluster]:
    with servers.lock_cluster(3) as locks:
        yield locks


def connect(endpoints: str) -> plumeria.Client:
    return plumeria.Client(
        endpoints.split(","), lease=servers.TIMEOUT, connect_timeout=servers.TIMEOUT
    )


def add_one(db: sqlite3.Connection, held: plumeria.Held) -> int:
    with fenced(db, held):
        db.execute("UPDATE counter SET n = n + 1")
        return int(db.execute("SELECT n FROM counter").fetchone()[0])


def count(db: sqlite3.Connection, endpoints: str, times: int = 1) -> int:
    with connect(endpoints) as client:
        for _ in range(times):
            with client.lock("counter") as held:
                value = add_one(db, held)
    return value


def start_empty(locks: servers.LockCluster, *flags: str) -> None:
    locks.lose_all_data()
    for member in locks.addresses:
        command = ["lock-server", *locks.flags(member), *flags]
        locks.running[member] = servers._start(command, locks.directory / "log")


def test_a_counter_continues_after_a_restart_of_the_dev_cluster(
    db: sqlite3.Connection,
) -> None:
    for expected in (10, 20):
        with Cluster() as cluster:
            assert count(db, ",".join(cluster.endpoints), 10) == expected


def test_after_the_loss_of_all_volumes_the_fence_accepts_only_the_new_holder(
    db: sqlite3.Connection, locks: servers.LockCluster
) -> None:
    with connect(locks.endpoints) as client:
        for _ in range(10):
            with client.lock("counter") as held:
                assert held.token
        with client.lock("counter") as old:
            locks.kill()
            locks.directory /= "empty-volumes"
            locks.directory.mkdir()
            locks.start()
            assert count(db, locks.endpoints) == 1
            with pytest.raises((StaleToken, TokenRegressed)):
                add_one(db, old)
            assert count(db, locks.endpoints) == 2
            # With its cluster gone, the old client would take a full lease to close.
            locks.kill()
            locks.directory = locks.directory.parent
            locks.start()


def test_a_running_client_follows_only_a_cluster_with_greater_tokens(
    locks: servers.LockCluster,
) -> None:
    tokens: list[int] = []
    with plumeria.Client(locks.endpoints.split(","), lease=2) as client:

        def attempt() -> str:
            try:
                with client.lock("job", timeout=5) as held:
                    tokens.append(held.token)
            except plumeria.PlumeriaError as error:
                return str(error)
            assert tokens == sorted(set(tokens))
            return "granted"

        servers.until(lambda: attempt() == "granted", "a grant")
        start_empty(locks, "--auto-init", "--tokens=counter")
        servers.until(lambda: "lock-server restore" in attempt(), "the refusal")
        start_empty(locks, "--auto-init", "--tokens=clock")
        servers.until(lambda: attempt() == "granted", "a grant of the new cluster")


def test_members_that_may_not_create_a_cluster_name_the_setting_and_grant_nothing(
    locks: servers.LockCluster,
) -> None:
    start_empty(locks, "--no-bootstrap")
    servers.until(
        lambda: locks.lockctl("status").stdout.count("no-bootstrap") >= 3,
        "the report of each member",
    )
    result = locks.lockctl("--connect-timeout=2s", "run", "job", "--", "echo", "ran")
    assert (result.returncode, result.stdout) == (69, "")


@pytest.mark.parametrize("pause", [True, False], ids=["paused", "killed"])
def test_an_old_copy_of_one_member_does_not_lower_tokens_and_the_old_primary_reports_it(
    db: sqlite3.Connection, locks: servers.LockCluster, pause: bool
) -> None:
    def records() -> list[bytes]:
        files = (locks.data(member) / "committed" for member in locks.running)
        return [file.read_bytes() if file.exists() else b"" for file in files]

    def work() -> None:
        """Continues until both members have recorded a commit that will be lost."""
        count(db, locks.endpoints, 10)
        before = records()

        def has_recorded() -> bool:
            count(db, locks.endpoints)
            return all(a != b for a, b in zip(before, records(), strict=True))

        servers.until(has_recorded, "a record of the commits")

    operator = Operator(locks, work)
    primary = operator.roll_back_one_directory(pause)
    ((greatest,),) = db.execute("SELECT seen FROM plumeria_fences")
    assert operator.next_token() > greatest
    assert count(db, locks.endpoints) > 11

    report = "committed entries are lost"
    if pause:
        locks.running[primary].send_signal(signal.SIGCONT)
        assert locks.running[primary].wait(servers.TIMEOUT) == 1
        assert report in locks.log(primary).read_text()
    else:
        locks.start(primary)
        servers.until(lambda: report in locks.log(primary).read_text(), report)
        servers.until(
            lambda: report in locks.lockctl("status", "--json").stdout, report
        )
