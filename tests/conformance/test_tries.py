"""Scenarios in which a try-acquire asks the holder if the lock is in use (L45)."""

import signal
import time

import pytest

from cluster import DEADLINE
from driver import MOMENT, Driver
from relay import READ_LOCKS, SUBMIT
from stage import Stage

TRIES = 40
FORMS = {"lock": ("acquire", "a", "exclusive", 0), "set": ("all", 0, "a", "b")}
# Pairs of try-acquires that conflict with each other and with themselves.
SIMULTANEOUS = {
    "locks": [FORMS["lock"], FORMS["lock"]],
    "sets": [FORMS["set"], ("all", 0, "b", "c")],
    "lock-and-set": [FORMS["lock"], FORMS["set"]],
    "critical-sections": [FORMS["lock"], ("enter", "a", "exclusive", 0)],
    "permits": [("permit", "a", 1, 1, 0)] * 2,
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("mode", ["exclusive", "shared"])
def test_c6_a_try_of_a_lock_in_use_joins_no_queue(
    stage: Stage, form: str, mode: str
) -> None:
    holder, relay = stage.client(), stage.relay()
    client = stage.client(endpoints=relay.address)
    holder.take("acquire", "a", mode, -1)
    # On a busy machine, a reply can take longer than the try-acquire waits for it.
    for _ in range(5 * TRIES):
        submissions = relay.answers[SUBMIT]
        assert not client.can_acquire(*FORMS[form])
        if relay.answers[SUBMIT] == submissions:
            return
        # Cancelling this try-acquire's request must not delay the next query.
        time.sleep(0.1)
    raise AssertionError("each try has made a request")


def test_c6_only_a_real_wait_looks_up_the_holder_and_needs_no_answer(
    stage: Stage,
) -> None:
    stage.client().take("acquire", "a", "exclusive", -1)
    relay = stage.relay()
    client = stage.client(endpoints=relay.address)
    lookups: list[object] = []
    relay.held_call = READ_LOCKS
    relay.holds_back = lookups.append
    assert not client.can_acquire("enter", "a", "exclusive", 0)
    client.ask("enter", "a", "exclusive", 20)
    assert not lookups
    # On a busy machine, the lookup can time out before it is sent.
    for _ in range(5):
        assert not client.can_acquire("enter", "a", "exclusive", 1000)
        if lookups:
            break
    # The Go driver waits with a context's deadline, which is never extended.
    assert bool(lookups) == (stage.language != "go")


def test_c6_a_try_after_a_release_succeeds(stage: Stage) -> None:
    clients = [stage.client(cache="true"), stage.client(cache="false")]
    failed = 0
    for turn in range(TRIES):
        # Each call releases the lock, and does not wait for the cluster.
        failed += not clients[turn % 2].can_acquire("acquire", "a", "exclusive", 0)
    # A busy machine can take longer than a try-acquire waits for a cached lock.
    assert failed <= TRIES // 10


def test_c6_a_shared_try_succeeds_alongside_readers(stage: Stage) -> None:
    stage.client().take("acquire", "a", "shared", -1)
    assert stage.client().can_acquire("acquire", "a", "shared", 0)


def test_c6_a_try_returns_even_if_the_holder_is_silent(stage: Stage) -> None:
    holder = stage.client()
    holder.acquire("a")
    holder.process.send_signal(signal.SIGSTOP)
    assert stage.client().ask("acquire", "a", "exclusive", 0) == ["timeout"]


def start_together(stage: Stage, *commands: tuple) -> tuple[Driver, list[int]]:
    """Starts all commands in one client, before the member sees any of them."""
    relay = stage.relay()
    client = stage.client(endpoints=relay.address)
    client.acquire("opens-the-session")
    relay.stalls_calls = True
    keys = [client.send(*command) for command in commands]
    time.sleep(MOMENT)
    relay.stalls_calls = False
    return client, keys


def answers_if_winners_finish(client: Driver, keys: list[int]) -> list[str]:
    """Releases each acquisition as soon as it succeeds."""
    answers, pending = [], set(keys)
    deadline = time.monotonic() + DEADLINE
    while pending:
        assert time.monotonic() < deadline, f"only these answers came: {answers}"
        for key in [key for key in pending if client.has_answered(key)]:
            pending.remove(key)
            answers.append(client.answer(key)[0])
            if answers[-1] == "granted":
                client.finish(key)
        time.sleep(0.001)
    return sorted(answers)


@pytest.mark.parametrize("form", SIMULTANEOUS)
def test_c6_only_one_of_a_clients_simultaneous_tries_wins(
    stage: Stage, form: str
) -> None:
    client, keys = start_together(stage, *SIMULTANEOUS[form] * 5)
    assert answers_if_winners_finish(client, keys) == ["granted"] + ["timeout"] * 9
    assert client.can_acquire(*SIMULTANEOUS[form][0])


def test_c6_simultaneous_shared_tries_all_win(stage: Stage) -> None:
    client, keys = start_together(stage, *[("acquire", "a", "shared", 0)] * 10)
    assert answers_if_winners_finish(client, keys) == ["granted"] * 10
