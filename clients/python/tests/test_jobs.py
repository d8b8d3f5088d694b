"""Semaphores, and jobs that run once per period."""

import asyncio
import contextlib
import datetime
import functools
import json
import os
import time

import pytest
from support import BRIEF, TIMEOUT, force, in_thread, lockctl, until

import plumeria

# A period chosen so that no boundary falls within the test run.
YEAR = 365 * 86_400
ONCE = {"period": YEAR, "offset": (int(time.time()) - YEAR // 2) % YEAR}


def never(run):
    pytest.fail("the job ran")


def test_a_semaphore_admits_its_limit_with_a_slot_for_each_permit(client, other, name):
    slots, sizes = set(), set()

    def work(semaphore):
        with semaphore as permit:
            assert permit.slot in {0, 1, 2} - slots
            slots.add(permit.slot)
            sizes.add(len(slots))
            until(lambda: 3 in sizes)
            slots.remove(permit.slot)

    semaphores = [client.semaphore(name, 3), other.semaphore(name, 3)] * 8
    with client.lock(name, shared=True):
        pass
    for thread in [in_thread(lambda s=semaphore: work(s)) for semaphore in semaphores]:
        thread.result(TIMEOUT)


def test_try_and_timed_acquire_fail_when_the_permit_does_not_fit(client, name):
    semaphore = client.semaphore(name, 3, weight=2, timeout=BRIEF)
    with contextlib.ExitStack() as stack:
        stack.enter_context(client.lock(name))
        stack.enter_context(client.semaphore(name, 3, weight=2))
        assert not semaphore.acquire(blocking=False)
        with pytest.raises(plumeria.LockTimeout, match="no permit.*2 s"), semaphore:
            pass
        with client.semaphore(name, 3) as permit:
            assert permit.slot == 1
    assert semaphore.acquire(blocking=False)


def test_another_thread_must_specify_which_permit_it_releases(client, name):
    semaphore = client.semaphore(name, 2)
    first, second = [semaphore.acquire() and semaphore.held for _ in "ab"]
    with pytest.raises(plumeria.NotHeld, match="pass the permit"):
        in_thread(semaphore.release).result(TIMEOUT)
    in_thread(lambda: semaphore.release(first)).result(TIMEOUT)
    assert (first.valid, second.valid) == (False, True)
    with pytest.raises(plumeria.NotHeld):
        semaphore.release(first)


def test_a_maximum_hold_ends_a_permit(other, name):
    with plumeria.Client(lease=5) as client:
        with pytest.raises(plumeria.LockLost, match="permit.*maximum hold"):
            with client.semaphore(name, 1, max_hold=0.1) as first:
                assert first.wait_lost(TIMEOUT)
                with other.semaphore(name, 1) as second:
                    assert second.token > first.token


def test_a_permit_is_invalid_in_a_child_and_is_released_at_exit(script, client, name):
    program = script("""
        semaphore = plumeria.Client(lease=3600).semaphore(NAME, 1)
        semaphore.acquire()
        if child := os.fork():
            os.waitpid(child, 0)
        print(semaphore.held.valid_for > 0, semaphore.acquire(blocking=False))
    """)
    assert program.finish() == ["False False", "True False"]
    assert client.semaphore(name, 1).acquire(blocking=False)


def test_a_job_runs_once_and_other_callers_learn_where(client, other, name):
    by = ("first", os.uname().nodename, os.getpid())

    def job(run):
        active = other.run_once(name, never, **ONCE)
        assert active == plumeria.OnceResult("active", None, *by)
        return run.period_start.timestamp() % YEAR

    ran = client.run_once(name, job, **ONCE)
    assert ran == plumeria.OnceResult("ran", ONCE["offset"])
    for caller in (client, other):
        done = caller.run_once(name, never, **ONCE)
        assert done == plumeria.OnceResult("done", None, *by)


def test_a_failed_or_lost_job_runs_again_only_with_retry(client, name):
    with pytest.raises(ZeroDivisionError):
        client.run_once(name + "/plain", lambda run: 1 / 0, **ONCE)
    assert client.run_once(name + "/plain", never, **ONCE).status == "done"

    def call(job):
        return client.run_once(name, job, retry=True, **ONCE).status

    with pytest.raises(ZeroDivisionError):
        call(lambda run: 1 / 0)
    with pytest.raises(plumeria.LockLost):
        call(lambda run: force(name) or run.wait_lost())
    assert [call(lambda run: None), call(never)] == ["ran", "done"]


def test_the_cluster_records_the_outcome_of_each_run(client, name):
    async def fail(run):
        raise ZeroDivisionError

    async def main(tasks):
        with pytest.raises(ZeroDivisionError):
            await tasks.run_once(name + "/1", fail, **ONCE)
        await tasks.close()

    asyncio.run(main(plumeria.AsyncClient()))
    with pytest.raises(ZeroDivisionError):
        client.run_once(name + "/2", lambda run: 1 / 0, **ONCE)
    client.run_once(name + "/3", repr, **ONCE)
    jobs = json.loads(lockctl("marks", "--jobs", "--json", name))
    assert [job["outcome"] for job in jobs] == ["failed", "failed", "succeeded"]


def test_tasks_share_a_semaphore_and_a_cancelled_job_runs_again(name):
    async def main(client):
        semaphore, started = client.semaphore(name, 2), asyncio.Event()

        @semaphore
        async def work():
            await asyncio.sleep(0.002)
            return semaphore.held.slot

        async def job(run):
            if not started.is_set():
                started.set()
                await run.wait_lost()
            return set(await asyncio.gather(*(work() for _ in range(20))))

        first = asyncio.create_task(client.run_once(name, job, retry=True, **ONCE))
        await started.wait()
        first.cancel()
        await asyncio.wait([first])
        assert (await client.run_once(name, job, retry=True, **ONCE)).value == {0, 1}
        assert (await client.run_once(name, job, retry=True, **ONCE)).status == "done"
        await client.close()

    asyncio.run(main(plumeria.AsyncClient()))


@pytest.mark.parametrize(
    ("call", "cause"),
    [
        (lambda client: client.semaphore("", 1), "empty"),
        (lambda client: client.semaphore("a", 0), "at least 1"),
        (lambda client: client.semaphore("a", -1), "limit must be between 1"),
        (lambda client: client.semaphore("a", 2, weight=3), "weight"),
        (lambda client: client.run_once("a", never, period=2 * YEAR), "366 days"),
        (lambda client: client.run_once("a", never, period=1, offset=1), "offset"),
    ],
)
def test_a_wrong_argument_is_named(client, call, cause):
    with pytest.raises(plumeria.InvalidArgument, match=cause):
        call(client)


def test_a_job_that_cannot_run_does_not_use_its_period(client, name):
    for job in (
        None,
        asyncio.sleep,
        lambda: None,
        lambda run, other: None,
        client.close,
    ):
        with pytest.raises(TypeError):
            client.run_once(name, job, **ONCE)
    assert client.run_once(name, repr, **ONCE).status == "ran"


def test_a_job_annotation_can_use_a_name_that_is_not_imported(client, name):
    def job(run: OnlyForTypeCheckers):  # noqa: F821
        return 7

    assert client.run_once(name, job, **ONCE).value == 7


def test_a_decorator_can_supply_extra_job_arguments(client, name):
    def job(run, factor):
        return factor

    class Proxy:
        __class__ = type(job)

        def __getattr__(self, key):
            return getattr(job, key)

        def __call__(self, run):
            return job(run, 2)

    wrappers = [functools.wraps(job)(lambda run: job(run, 2)), Proxy()]
    for number, wrapper in enumerate(wrappers):
        assert client.run_once(f"{name}/{number}", wrapper, **ONCE).value == 2


def test_a_job_that_another_schedule_blocks_logs_a_warning(client, name, caplog):
    now = datetime.datetime.now(datetime.UTC)
    quiet, loud = f"{name}/quiet", f"{name}/loud"
    for job in (quiet, loud):
        assert client.run_once(job, repr, **ONCE).status == "ran"
    client.run_once(quiet, never, **ONCE)
    client.run_once(quiet, never, start=now, end=now + datetime.timedelta(minutes=1))
    # A host whose clock is ahead has marked a later period.
    start, end = (now + datetime.timedelta(minutes=minutes) for minutes in (4, 5))
    client.run_once(f"{quiet}/later", repr, start=start, end=end)
    client.run_once(f"{quiet}/later", never, period=1)
    client.run_once(loud, never, period=YEAR, offset=(ONCE["offset"] - 3600) % YEAR)
    until(lambda: f"'{loud}': the job was skipped" in caplog.text)
    assert quiet not in caplog.text


def test_a_non_numeric_period_is_named_in_the_error(client):
    with pytest.raises(TypeError, match="the period must be a number of seconds"):
        client.run_once("a", never, period="1h")
