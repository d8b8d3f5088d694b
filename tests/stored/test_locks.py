"""The lock service's stores and backups show the same contents now as under the version that wrote them."""

import json
from collections.abc import Callable
from typing import Any

import pytest

from cluster import Cluster
from formats import formats_in
from launcher import until

Copy = Callable[..., Cluster]

# Each store with the formats that it must contain.
STORES = {
    "0.1.0-locks": {"log 2", "control record 1", "snapshot 3", "backup 1"},
    "0.1.0-ring": {"control record 3", "control record 4", "snapshot 6"},
    "0.1.1-values": {"snapshot 7"},
    "0.1.2-permits": {"snapshot 8"},
    "0.1.3-runs": {"snapshot 9"},
    "0.1.4-tickets": {"log 3", "control record 5", "level 7", "snapshot 10"},
    "0.1.4-counter": {"log 2", "control record 5", "level 7", "snapshot 10"},
    "0.1.5-outage": {"committed"},
    "0.1.6-identities": {"snapshot 10"},
    "0.1.6-vote": {"round 0"},
    "0.1.7-reservations": {"level 10", "snapshot 11", "backup 2", "flushed"},
    "0.1.7-ring": {"level 10", "current-memory"},
}
# What a store's listings must mention for the comparison to prove anything.
MENTIONS: dict[str, list[tuple[str, str, object]]] = {
    "0.1.0-ring": [("locks", "name", "early/other")],
    "0.1.1-values": [("locks", "value", "here")],
    "0.1.2-permits": [("semaphores", "weight", 2), ("marks", "name", "early/job")],
    "0.1.3-runs": [("sessions", "identity", "shop"), ("history", "outcome", "failed")],
    "0.1.4-tickets": [("locks", "name", "late/parked")],
    "0.1.5-outage": [("history", "shortest_lease_ms", 3600000)],
    "0.1.6-identities": [("history", "identity", "shop")],
    "0.1.7-reservations": [("reservations", "note", "mine")],
}
# These values depend on when a listing is made.
TIMERS = {"since_ms", "lease_left_ms", "left_ms"}


def assert_includes(now: Any, then: Any, where: str) -> None:
    """Later versions may add keys."""
    if isinstance(then, dict):
        for key in then.keys() - TIMERS:
            assert_includes(now[key], then[key], f"{where}.{key}")
    elif isinstance(then, list):
        assert len(now) == len(then), f"{where}: {now} was {then}"
        for index, item in enumerate(then):
            assert_includes(now[index], item, f"{where}[{index}]")
    else:
        assert now == then, where


def assert_history_includes(now: Any, then: Any) -> None:
    finished = [record for record in then["records"] if record["outcome"] != "ongoing"]
    assert finished
    for kind, entries in (("records", finished), ("outages", then.get("outages", []))):
        for entry in entries:
            assert any(entry.items() <= other.items() for other in now[kind]), f"the history lacks {entry}"


def recorded(cluster: Cluster) -> Any:
    return json.loads((cluster.directory / "contents.json").read_text())


def assert_has_contents(cluster: Cluster) -> None:
    """Compares the listings with those that the fixture's version printed."""
    for name, then in recorded(cluster).items():
        if name == "history":
            assert_history_includes(cluster.listing(name), then)
        else:
            assert_includes(cluster.listing(name), then, name)


def holders(cluster: Cluster) -> list[tuple[str, int]]:
    return [(lock["name"], holder["token"]) for lock in recorded(cluster)["locks"] for holder in lock["holders"]]


def next_token(cluster: Cluster, *words: str) -> int:
    return int(cluster.lockctl("run", *words, "--", "printenv", "LOCK_TOKEN"))


@pytest.mark.parametrize("name", STORES)
def test_a_fixture_has_its_formats_in_a_snapshot_and_in_the_log(copy_of: Copy, name: str) -> None:
    cluster = copy_of(name)
    assert STORES[name] <= formats_in(cluster.directory)
    for member in cluster.addresses:
        store = cluster.store(member)
        assert b"early/lock" in store.snapshot()
        assert b"late/" not in store.snapshot()
        assert b"late/lock" in (store.directory / "store").read_bytes()
    for listing, key, value in [("locks", "mode", "shared"), *MENTIONS.get(name, [])]:
        assert json.dumps({key: value})[1:-1] in json.dumps(recorded(cluster)[listing])


@pytest.mark.parametrize("name", STORES)
def test_a_store_keeps_its_contents_through_restarts_and_a_new_snapshot(copy_of: Copy, name: str) -> None:
    cluster = copy_of(name)
    cluster.serve()
    assert_has_contents(cluster)

    cluster.stop(cluster.running)
    cluster.serve()
    assert_has_contents(cluster)

    cluster.take_snapshots()
    cluster.stop(cluster.running)
    cluster.serve()
    assert_has_contents(cluster)

    greatest = max(token for _, token in holders(cluster))
    assert next_token(cluster, "new") > greatest
    assert cluster.run("lockctl", "run", "--try", "early/lock", "--", "true").returncode == 75
    for ticket in cluster.directory.glob("ticket-*"):
        assert next_token(cluster, f"--claim={ticket}", f"{ticket.name.removeprefix('ticket-')}/parked") > greatest


@pytest.mark.parametrize("name", [name for name in STORES if "ring" not in name])
@pytest.mark.parametrize("source", ["backup", "--old-data-dir=survivor"])
def test_a_restore_keeps_marks_and_reservations(copy_of: Copy, name: str, source: str) -> None:
    cluster = copy_of(name, size=1)
    shown = [line.split() for line in cluster.output("lock-server", "show", "backup").splitlines()]
    for lock, token in holders(cluster):
        is_shown = any(lock in words and str(token) in words for words in shown)
        assert is_shown == lock.startswith("early/"), f"{lock}: {shown}"

    cluster.data(1).rename(cluster.directory / "survivor")
    cluster.output("lock-server", "restore", source, "--no-add-members", "--clock-tokens", *cluster.flags(1))
    cluster.start()
    until(lambda: cluster.run("lockctl", "marks").returncode == 0, "the restored member")
    for listing in recorded(cluster).keys() & {"marks", "reservations"}:
        rows = [row for row in recorded(cluster)[listing] if source != "backup" or row["name"].startswith("early/")]
        now = cluster.listing(listing)
        if listing == "reservations":
            # A restore gives each reservation a new token.
            assert all(new["token"] > old.pop("token") for new, old in zip(now, rows, strict=True))
        assert_includes(now, rows, listing)


def test_a_restored_member_continues_to_wait_for_the_others(copy_of: Copy) -> None:
    cluster = copy_of("0.1.6-restored", size=3)
    assert "reserved incarnation" in formats_in(cluster.directory)
    cluster.start([1])
    until(lambda: "waiting for" in cluster.run("lockctl", "run", "new", "--", "true").stderr, "a rejection")
    cluster.start([2, 3])
    cluster.wait_for_members(3)
    assert_has_contents(cluster)
    assert next_token(cluster, "new") > recorded(cluster)["marks"][0]["token"]


def test_members_that_lost_their_logs_in_epoch_ss_do_not_create_a_new_cluster(copy_of: Copy) -> None:
    cluster = copy_of("0.1.0-epoch", durability="epoch-ss")
    assert "control record 2" in formats_in(cluster.directory)
    cluster.start()

    def know_their_view() -> bool:
        status = json.loads(cluster.run("lockctl", "status", "--json").stdout or "{}")
        roles = [member["role"] for member in status.get("members", [])]
        return roles == ["unlisted"] * 3 and bool(status["view"] == {"id": 1, "primary": 1, "in_sync": []})

    until(know_their_view, "all members to report the stored view")


@pytest.mark.parametrize(("name", "member"), [("0.1.5-diverged", 1), ("0.1.8-replaced", 3)])
def test_a_permanently_stopped_member_stays_stopped(copy_of: Copy, name: str, member: int) -> None:
    cluster = copy_of(name, size=3)
    reason = (cluster.data(member) / name.partition("-")[2]).read_text().splitlines()[0]
    cluster.start([member])
    until(lambda: reason in cluster.log(member).read_text(), "the recorded reason")
    assert any(words in cluster.log(member).read_text() for words in ("stays stopped", "member has diverged"))
