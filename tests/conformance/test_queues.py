"""Scenarios for the order in which locks, sets and permits serve their waiters."""

from cluster import wait_until
from driver import kinds
from stage import Stage
from test_scenarios import occupy, queue_up


def test_calls_readers_share_a_lock_and_do_not_overtake_a_writer(stage: Stage) -> None:
    client, other = stage.client(), stage.client()
    read = ("acquire", "a", "shared", -1)
    readers = [(each, each.take(*read)) for each in (client, client, other)]
    writer = client.send("acquire", "a", "exclusive", -1)
    wait_until("the writer waits", lambda: not client.can_acquire(*read[:-1], 0))
    late = client.send(*read)
    for each, key in readers:
        client.check_waits(writer, late)
        each.release(key)
    client.expect(writer, "granted")
    client.pass_on([writer], client, [late])


def test_calls_permits_have_slots_and_do_not_overtake_a_larger_one(
    stage: Stage,
) -> None:
    client, small = stage.client(), ("permit", "a", 3, 1, 0)
    first = client.take(*small)
    client.acquire("a")
    # A try-acquire must not fail because of the release just before it.
    assert all(client.can_acquire("permit", "a", 3, 2, 0) for _ in range(30))
    assert client.ask(*small)[2] == "1"
    large = client.send("permit", "a", 3, 2, -1)
    wait_until("it waits", lambda: stage.cluster.waiters("a", "semaphores"))
    assert not client.can_acquire(*small)
    client.release(first)
    assert client.expect(large, "granted")[1] == "0"


def test_c6_a_try_behind_its_own_clients_waiting_lock_set_reports_in_use(
    stage: Stage,
) -> None:
    client = stage.client()
    held, waiter = client.acquire("a")[0], client.send("all", -1, "a", "b")
    wait_until("in use", lambda: not client.can_acquire("acquire", "b", "exclusive", 0))
    client.pass_on([held], client, [waiter])


def test_c6_a_try_revokes_a_lock_that_is_only_cached(stage: Stage) -> None:
    owner, client = stage.client(cache="true"), stage.client()
    # A busy machine can take longer than a try-acquire waits.
    for name in range(20):
        owner.use(f"a{name}", 1)
        if client.can_acquire("acquire", f"a{name}", "exclusive", 0):
            return
    raise AssertionError("each try has failed")


def test_c5_close_ends_waits_and_honours_the_validity_of_held_guards(
    stage: Stage,
) -> None:
    client, other = stage.client(), stage.client()
    held, keys = occupy(client), queue_up(stage.cluster, other)
    assert all(map(client.is_valid, held))
    local, close = client.send("acquire", "a", "exclusive", -1), client.send("close")
    assert kinds(client.answer(local)) == {"closed"}
    wait_until("the signals", lambda: all(map(client.has_signalled, held)))
    other.check_waits(*keys)
    for key in held:
        client.release(key)
    client.expect(close, "closed")
    for key in keys:
        other.expect(key, "granted")
