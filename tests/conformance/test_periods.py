"""Scenarios in which a run-once job is called shortly before its next period."""

import itertools
import time

from cluster import wait_until
from driver import Driver, kinds
from stage import Stage

# A call in the last 500 ms of such a period waits for the next one.
PERIOD_MS = 5_000


def connected(stage: Stage) -> Driver:
    client = stage.client()
    client.use("other", 1)
    return client


def now_ms() -> float:
    return time.time() * 1000


def sleep_until_before_boundary(lead_ms: int, period_ms: int = PERIOD_MS) -> int:
    """Sleeps until `lead_ms` before a period starts, and returns that start."""
    boundary_ms = (int(now_ms() + lead_ms) // period_ms + 1) * period_ms
    while (rest_ms := boundary_ms - lead_ms - now_ms()) > 0:
        time.sleep(rest_ms / 1000)
    return boundary_ms


def test_calls_a_job_that_is_called_early_runs_in_the_new_period(stage: Stage) -> None:
    client = connected(stage)
    boundary_ms = sleep_until_before_boundary(400)
    assert client.ask("once", "job", PERIOD_MS) == ["started", str(boundary_ms)]
    assert now_ms() >= boundary_ms, "the job started before its period"


def test_calls_an_early_and_an_on_time_call_run_the_job_once(stage: Stage) -> None:
    early, punctual = connected(stage), connected(stage)
    boundary_ms = sleep_until_before_boundary(400)
    first = early.send("once", "job", PERIOD_MS)
    wait_until("the period starts", lambda: now_ms() >= boundary_ms)
    answers = [punctual.ask("once", "job", PERIOD_MS), early.answer(first)]
    assert sorted(answers) == [["skipped"], ["started", str(boundary_ms)]]


def test_calls_a_job_waits_only_in_the_last_tenth_of_a_short_period(
    stage: Stage,
) -> None:
    client, numbers = connected(stage), itertools.count()

    # A busy machine can delay a call into the last tenth, so this may take several
    # attempts.
    def runs_in_current_period() -> bool:
        boundary_ms = sleep_until_before_boundary(900, 2_000)
        answer = client.ask("once", f"job-{next(numbers)}", 2_000)
        return answer == ["started", str(boundary_ms - 2_000)]

    wait_until("a call that does not wait", runs_in_current_period)


def test_c7_a_close_ends_the_wait_for_a_new_period(stage: Stage) -> None:
    numbers = itertools.count()

    # A busy machine can delay the close past the boundary, so this may take several
    # attempts.
    def is_cancelled_in_time() -> bool:
        client, name = connected(stage), f"job-{next(numbers)}"
        boundary_ms = sleep_until_before_boundary(450)
        call = client.send("once", name, PERIOD_MS)
        time.sleep(0.1)
        client.expect(client.send("close"), "closed")
        answer = client.answer(call)
        if now_ms() >= boundary_ms:
            return False
        assert kinds(answer) == {"closed"}
        assert stage.cluster.outcome(name) is None
        return True

    wait_until("a call that ends before the boundary", is_cancelled_in_time)
