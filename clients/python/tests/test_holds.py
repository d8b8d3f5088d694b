"""A hold belongs to its block or its acquire, not to a thread or task (C8)."""

import asyncio
import contextlib
import functools
import gc
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from unittest import mock

import pytest
from support import TIMEOUT, in_thread, is_free, until

import plumeria


def dependency(lock):
    with lock as held:
        yield held


def elsewhere(function, *arguments):
    return in_thread(lambda: function(*arguments)).result(TIMEOUT)


@pytest.fixture
def worker():
    """Runs functions on one thread, as a framework's pool can."""
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit


def test_a_thread_that_entered_a_suspended_section_waits_for_it(client, name, worker):
    first, second = dependency(client.lock(name)), dependency(client.lock(name))
    worker(next, first).result(TIMEOUT)
    waiting = worker(next, second)
    assert not wait([waiting], 0.3).done
    next(first, None)
    assert waiting.result(TIMEOUT).valid


@pytest.mark.parametrize("kind", ["semaphore", "shared"])
def test_each_section_of_one_lock_object_ends_its_own_hold_on_any_thread(
    client, name, worker, kind
):
    lock = client.semaphore(name, 3)
    if kind == "shared":
        lock = client.lock(name, shared=True)
    blocks = [dependency(lock) for _ in range(3)]
    holds = [worker(next, block).result(TIMEOUT) for block in blocks]
    next(blocks[1], None)
    assert [held.valid for held in holds] == [True, False, True]
    worker(next, blocks[0], None).result(TIMEOUT)
    assert [held.valid for held in holds] == [False, False, True]


def test_the_section_of_an_rlock_or_an_exit_stack_may_end_elsewhere(client, name):
    block = dependency(client.rlock(name))
    held = next(block)
    elsewhere(next, block, None)
    assert not held.valid
    stack = contextlib.ExitStack()
    locks = stack.enter_context(client.lock_all([name, name + "/b"]))
    elsewhere(stack.close)
    assert not any(held.valid for held in locks.values())


def test_an_rlock_does_not_join_the_suspended_section_of_a_plain_lock(client, name):
    block = dependency(client.lock(name))
    next(block)
    assert not client.rlock(name).acquire(blocking=False)


def test_a_release_never_ends_another_threads_section(client, name):
    for lock in (client.lock(name), client.semaphore(name, 1), client.lock_all([name])):
        with lock:
            assert not elsewhere(lock.acquire, False)
            with pytest.raises(plumeria.NotHeld) as caught:
                elsewhere(lock.release)
            assert lock.locked() and caught.value.name == name


def test_a_section_may_release_its_lock_and_acquire_it_again(client, name):
    lock = client.lock(name)
    with lock:
        lock.release()
        assert lock.acquire()
    assert not lock.locked()


def test_a_section_that_has_released_its_lock_leaves_the_next_section_alone(
    client, name
):
    lock = client.lock(name)
    block = dependency(lock)
    with pytest.raises(plumeria.NotHeld), lock:
        lock.release()
        held = elsewhere(next, block)
    assert held.valid


def test_workers_release_the_permits_that_a_producer_has_acquired(client, name):
    semaphore = client.semaphore(name, 3)
    assert all(semaphore.acquire() for _ in range(3))
    for _ in range(3):
        elsewhere(semaphore.release)
    assert not semaphore.locked()


def test_only_a_certain_deadlock_is_reported(client, name):
    with client.lock(name, shared=True), client.lock(name, shared=True):
        with pytest.raises(plumeria.Deadlock), client.lock(name):
            pass
    semaphore = client.semaphore(name, 3, weight=2)
    with semaphore, pytest.raises(plumeria.Deadlock, match="hold 2 of the 3"):
        semaphore.acquire()
    with pytest.raises(plumeria.Deadlock):
        client.run_once(name, lambda run: client.lock(name).acquire(), period=60)


def test_a_section_entered_manually_or_ending_by_itself_is_not_a_deadlock(name):
    with plumeria.Client(lease=5) as client:
        lock = client.lock(name)
        lock.__enter__()
        threading.Timer(0.2, lock.__exit__, [None] * 3).start()
        assert lock.acquire()
        lock.release()
        with pytest.raises(plumeria.LockLost), client.lock(name, max_hold=0.2):
            assert lock.acquire()


def test_a_break_from_an_async_generator_returns_its_own_permit(name):
    async def rows(semaphore):
        async with semaphore as permit:
            yield permit

    async def main():
        async with plumeria.AsyncClient() as client:
            semaphore = client.semaphore(name, 2)
            async with semaphore as outer:
                for _ in range(3):
                    async for inner in rows(semaphore):  # noqa: B007
                        break
                    assert await inner.wait_lost(TIMEOUT)
                assert outer.valid

    asyncio.run(main())


def test_an_acquire_in_another_task_belongs_to_the_calling_task(name):
    async def work(semaphore, slots):
        assert await asyncio.wait_for(asyncio.create_task(semaphore.acquire()), TIMEOUT)
        permit = semaphore.held
        slots.append(permit.slot)
        await asyncio.sleep(0.01)
        assert permit.valid
        semaphore.release()
        assert not permit.valid

    async def main():
        async with plumeria.AsyncClient() as client:
            semaphore, slots = client.semaphore(name, 3), []
            await asyncio.gather(*(work(semaphore, slots) for _ in range(12)))
            assert len(slots) == 12 and not semaphore.locked()
            assert await mock.create_autospec(plumeria.AsyncLock)().acquire()

    asyncio.run(main())


def test_a_garbage_collected_generator_ends_its_section(client, name):
    block = dependency(client.lock(name))
    next(block)
    del block
    gc.collect()
    until(lambda: is_free(client, name))


INTERRUPTED = {
    "cached": "client.lock(NAME, cache=True)",
    "uncached": "client.lock(NAME, cache=False)",
    "reentrant": "client.rlock(NAME, cache=True)",
    "set": "client.lock_all([NAME, NAME + '/b'])",
    "permit": "client.semaphore(NAME, 1)",
}


@pytest.mark.parametrize("kind", INTERRUPTED)
def test_a_signal_handler_that_raises_leaves_no_hold(script, kind):
    program = script(f"""
        import random, signal
        client, dice, errors = plumeria.Client(), random.Random(1), []
        lock = {INTERRUPTED[kind]}

        def loop():
            signal.setitimer(signal.ITIMER_REAL, dice.uniform(0.0001, 0.004))
            while True:
                with lock:
                    pass

        def interrupt(number, frame):
            raise ZeroDivisionError

        signal.signal(signal.SIGALRM, interrupt)
        with lock:
            pass
        for _ in range(200):
            try:
                loop()
            except ZeroDivisionError as error:
                # Frameworks keep tracebacks, and with them all local variables.
                errors.append(error)
            assert not lock.locked()
        print(lock.acquire(timeout=30))
    """)
    assert program.finish() == ["True"]


def traced(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


async def coroutine(*arguments):
    return 1


def generator():
    yield


async def async_generator():
    yield


@pytest.mark.parametrize("function", [coroutine, generator, async_generator])
def test_a_wrapper_does_not_hide_that_a_body_would_run_later(client, name, function):
    lock = client.lock(name)
    with pytest.raises(TypeError, match="would not protect"):
        lock(traced(function))()
    assert not lock.locked()


def test_a_decorated_function_may_return_a_generator_expression(client, name):
    assert list(client.lock(name)(lambda: (n for n in [1, 2]))()) == [1, 2]


def test_a_job_that_returns_a_coroutine_has_failed(client, name):
    once = {"period": 365 * 86_400, "retry": True}
    with pytest.raises(TypeError, match="would not protect"):
        client.run_once(name, lambda run: coroutine(run), **once)
    assert client.run_once(name, repr, **once).status == "ran"


def test_the_async_decorator_sees_through_a_wrapper(name):
    async def forgets_to_await():
        return coroutine()

    async def main():
        async with plumeria.AsyncClient() as client:
            assert await client.lock(name)(traced(coroutine))() == 1
            with pytest.raises(TypeError, match="would not protect"):
                await client.lock(name)(forgets_to_await)()

    asyncio.run(main())
