"""Scenarios for the listener and the long-wait warning."""

import time

from cluster import wait_until
from driver import Driver, kinds
from stage import SHORT_LEASE_MS, Stage
from test_outages import YEAR_MS
from test_transfers import claim, park

LONG_WAIT = "still waiting after 5 s; "


def events(client: Driver) -> list[list[str]]:
    return [word.split(":") for word in client.expect(client.send("events"), "events")]


def uses(client: Driver, count: int) -> list[list[str]]:
    """Waits for this many events, not counting state changes."""

    def all_acquisitions() -> list[list[str]]:
        return [event for event in events(client) if event[0] != "state"]

    wait_until(f"{count} uses are reported", lambda: len(all_acquisitions()) >= count)
    return all_acquisitions()


def test_c15_the_listener_gets_each_acquisition_once_with_its_outcome(
    stage: Stage,
) -> None:
    client, other = stage.client(listener="record"), stage.client()
    other.acquire("busy")
    client.release(client.acquire("plain")[0])
    assert kinds(client.ask("acquire", "busy", "exclusive", 0)) == {"in-use"}
    assert kinds(client.ask("all", 3000, "busy", "free")) == {"in-use"}
    client.release(client.take("all", -1, "x", "y"))
    client.release(client.take("permit", "pool", 1, 1, -1))
    assert client.ask("once", "job", YEAR_MS)[0] == "started"
    assert client.ask("once", "job", YEAR_MS) == ["skipped"]
    client.release(claim(client, park(client))[0])
    assert client.ask("cancel", park(other)) == ["cancelled", "true"]
    key, token = client.acquire("forced")
    stage.cluster.force("forced", token)
    wait_until("the lock is lost", lambda: not client.is_valid(key))
    client.ask("release", key=key)
    expected = """lock:plain:released lock:busy:timeout lock:busy:timeout
        lock:free:timeout lock:x:released lock:y:released permit:pool:released
        run:job:released run:job:skipped lock:a:transferred lock:a:released
        lock:forced:lost""".split()
    found = [":".join(use[:3]) for use in uses(client, len(expected))]
    assert sorted(found) == sorted(expected), found


def test_c15_the_listener_gets_timings_and_each_cached_acquisition(
    stage: Stage,
) -> None:
    client, other = stage.client(listener="record", cache="true"), stage.client()
    first = other.acquire("a")[0]
    key = client.send("acquire", "a", "exclusive", -1)
    wait_until("the client waits", lambda: stage.cluster.waiters("a"))
    time.sleep(0.3)
    other.release(first)
    client.expect(key, "granted")
    time.sleep(0.6)
    client.release(key)
    client.use("a", 500)
    (*_, wait, hold), *cached = uses(client, 501)
    assert int(wait) >= 300 and int(hold) >= 600, (wait, hold)
    assert [use[:3] for use in cached] == [["lock", "a", "released"]] * 500
    assert min(int(use[3]) + int(use[4]) for use in cached) == 0


def test_c15_the_listener_gets_an_outage_and_the_close(stage: Stage) -> None:
    client = stage.client(listener="record", lease_ms=SHORT_LEASE_MS, grace_ms=600_000)
    key = client.acquire("a")[0]
    stage.cluster.pause()
    wait_until("it is suspended", lambda: ["state", "suspended"] in events(client))
    assert "unavailable" in kinds(client.ask("acquire", "b", "exclusive", 100))
    stage.cluster.resume()
    client.expect(client.send("confirm", key=key), "confirmed")
    wait_until("it has resumed", lambda: ["state", "resumed"] in events(client))
    client.release(key)
    client.expect(client.send("close"), "closed")
    wait_until("it is closed", lambda: events(client)[-1] == ["state", "closed"])
    # If the first dial is slow, `disconnected` comes before it.
    first = next(it for it in events(client) if it != ["state", "disconnected"])
    assert first == ["state", "connected"]
    assert [use[1:3] for use in uses(client, 2)] == [
        ["b", "unavailable"],
        ["a", "released"],
    ]


def test_c15_a_listener_that_fails_and_hangs_does_not_affect_acquisitions(
    stage: Stage,
) -> None:
    client = stage.client(listener="faulty", lease_ms=SHORT_LEASE_MS, cache="true")
    key = client.acquire("kept")[0]
    client.use("a", 25_000)
    time.sleep(SHORT_LEASE_MS / 1000)
    assert client.is_valid(key) and len(events(client)) == 1
    lines = [line for line in client.logged() if "listener" in line]
    assert any("fail" in line or "panic" in line for line in lines), lines
    assert 1 <= sum("drop" in line for line in lines) <= 2, lines
    client.release(key)
    client.expect(client.send("close"), "closed")


def test_c15_a_long_wait_is_logged_once_and_says_where_the_lock_is_held(
    stage: Stage,
) -> None:
    holder, candidate = stage.client(), stage.client()
    holder.acquire("a")
    for _ in range(20):
        holder.send("acquire", "a", "exclusive", -1)
    # The third wait exceeds the limit of one warning per 10 s.
    for _ in range(3):
        assert kinds(candidate.ask("acquire", "a", "exclusive", 5_500)) == {"in-use"}
    for client, cause in [
        (holder, "it is held elsewhere in this client"),
        (candidate, "another client holds it or is ahead in the queue"),
    ]:
        lines = [line for line in client.logged() if LONG_WAIT in line]
        assert len(lines) == 1 and f"'a': {LONG_WAIT}{cause}" in lines[0], lines
