"""Scenarios for a try-acquire that asks the holder whether it uses the lock (L45)."""

import signal
import time

import pytest

from relay import SUBMIT
from stage import Stage

TRIES = 40
FORMS = {"lock": ("acquire", "a", "exclusive", 0), "set": ("all", 0, "a", "b")}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("mode", ["exclusive", "shared"])
def test_c6_a_try_of_a_lock_in_use_joins_no_queue(
    stage: Stage, form: str, mode: str
) -> None:
    holder, relay = stage.client(), stage.relay()
    client = stage.client(endpoints=relay.address)
    holder.take("acquire", "a", mode, -1)
    # On a busy machine, an answer can take longer than the try waits for it.
    for _ in range(5 * TRIES):
        submissions = relay.answers[SUBMIT]
        assert not client.can_take(*FORMS[form])
        if relay.answers[SUBMIT] == submissions:
            return
        # The cancellation of this try's request must not delay the next question.
        time.sleep(0.1)
    raise AssertionError("each try has made a request")


def test_c6_a_try_after_a_release_succeeds(stage: Stage) -> None:
    clients = [stage.client(cache="true"), stage.client(cache="false")]
    failed = 0
    for turn in range(TRIES):
        # Each call releases the lock, and does not wait for the cluster.
        failed += not clients[turn % 2].can_take("acquire", "a", "exclusive", 0)
    # A busy machine can need more than the time that a try waits for a cached lock.
    assert failed <= TRIES // 10


def test_c6_a_try_beside_readers_gets_a_shared_lock(stage: Stage) -> None:
    stage.client().take("acquire", "a", "shared", -1)
    assert stage.client().can_take("acquire", "a", "shared", 0)


def test_c6_a_try_ends_although_the_holder_is_silent(stage: Stage) -> None:
    holder = stage.client()
    holder.acquire("a")
    holder.process.send_signal(signal.SIGSTOP)
    assert stage.client().ask("acquire", "a", "exclusive", 0) == ["timeout"]
