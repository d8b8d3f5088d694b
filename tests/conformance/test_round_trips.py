"""Scenarios about what a caller waits for, measured in calls rather than time."""

import time

from cluster import wait_until
from driver import Driver
from relay import ATTACH, BEGIN_RUN, Relay
from stage import Stage

YEAR_MS = 366 * 24 * 3600 * 1000


def behind_relay(stage: Stage) -> tuple[Driver, Relay]:
    relay = stage.relay()
    client = stage.client(endpoints=relay.address, cache="false")
    # Otherwise, an acquire that follows immediately would be counted as part of the
    # scenario.
    client.acquire("other")
    return client, relay


def test_l35_a_finished_job_is_skipped_after_one_call_and_without_its_lock(
    stage: Stage,
) -> None:
    assert stage.client().ask("once", "report", YEAR_MS)[0] == "started"
    client, relay = behind_relay(stage)
    relay.holds_back = lambda _: None
    assert client.ask("once", "report", YEAR_MS) == ["skipped"]
    assert relay.answers[BEGIN_RUN] == 1


def test_l35_a_running_job_is_skipped_after_one_check(stage: Stage) -> None:
    stage.client().take("job", "report", YEAR_MS)
    client, relay = behind_relay(stage)
    assert client.ask("once", "report", YEAR_MS) == ["skipped"]
    assert relay.answers[BEGIN_RUN] == 1


def test_l35_a_due_job_waits_for_a_holder_that_is_not_running_the_job(
    stage: Stage,
) -> None:
    client = stage.client()
    for name, holder in [("remote", stage.client()), ("local", client)]:
        held, _ = holder.acquire(name)
        job = client.send("once", name, YEAR_MS)
        client.check_waits(job)
        holder.release(held)
        client.expect(job, "started")


def test_l35_a_job_is_skipped_behind_a_long_lived_holder_and_later_calls_do_not_wait(
    stage: Stage,
) -> None:
    stage.client().acquire("report")
    client, relay = behind_relay(stage)
    assert client.ask("once", "report", YEAR_MS) == ["skipped"]
    looks = relay.answers[BEGIN_RUN]
    assert client.ask("once", "report", YEAR_MS) == ["skipped"]
    assert looks > 5 and relay.answers[BEGIN_RUN] - looks <= 3


def test_l35_a_job_does_not_wait_beyond_its_period(stage: Stage) -> None:
    stage.client().acquire("report")
    client, relay = behind_relay(stage)
    # Begin as a period starts, so that the call has most of it left.
    time.sleep(1 - time.time() % 1)
    assert client.ask("once", "report", 1000) == ["skipped"]
    # A 1 s wait polls 8 times, and a 5 s wait polls 15 times.
    assert relay.answers[BEGIN_RUN] < 12


def test_l13_an_acquire_follows_its_release_at_once_and_may_overtake_it(
    stage: Stage,
) -> None:
    client, relay = behind_relay(stage)
    for order in ([0, 1], [1, 0]):
        held, token = client.acquire("loop")
        held_back = []
        relay.holds_back = held_back.append
        client.release(held)
        again = client.send("acquire", "loop", "exclusive", -1)
        wait_until("the release and the acquire", lambda it=held_back: len(it) == 2)
        relay.holds_back = None
        for index in order:
            held_back[index]()
        assert int(client.expect(again, "granted")[0]) > token
        assert not stage.client().can_acquire("acquire", "loop", "exclusive", 0)
        client.release(again)


def test_l30_a_new_client_waits_neither_for_the_welcome_nor_for_its_attach(
    stage: Stage,
) -> None:
    relay, held_back = stage.relay(), []
    relay.welcomes_after_first_call = True
    relay.held_call, relay.holds_back = ATTACH, held_back.append
    client = stage.client(endpoints=relay.address)
    client.acquire("first")
    assert held_back and relay.answers[ATTACH] == 0
