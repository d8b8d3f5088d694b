"""After an application error, the caller either holds its lock or holds nothing."""

import asyncio
import contextlib
import ctypes
import itertools
import os
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from types import FrameType

import pytest
from support import TIMEOUT, Script, in_thread, is_free, until

import plumeria
from plumeria import Client
from plumeria.testing import Cluster

ERRORS = (KeyboardInterrupt, SystemExit, MemoryError, RecursionError, OSError)
LIBRARY = os.path.dirname(plumeria.__file__)


def fails(use: Callable[[], object], error: BaseException, step: int) -> bool:
    """Raises the error at one of the points at which a signal handler could."""
    steps = itertools.count()

    def interrupt(frame: FrameType, event: str, _function: object) -> None:
        is_inside = frame.f_code.co_filename.startswith(LIBRARY)
        if is_inside and event in ("call", "c_return") and next(steps) == step:
            raise error

    try:
        sys.setprofile(interrupt)
        use()
    except ERRORS as raised:
        if raised is not error and not isinstance(raised, plumeria.LockTimeout):
            raise
        return raised is error
    finally:
        sys.setprofile(None)
    return False


def check_nothing_is_left(client: Client, name: str) -> None:
    with client.lock_all([name, f"{name}/2"], timeout=TIMEOUT) as locks:
        assert locks[name].valid
    with client.semaphore(name, 1, timeout=TIMEOUT) as permit:
        assert permit.valid


def test_ten_thousand_errors_leave_no_lock(other: Client, name: str) -> None:
    chance, hooks = random.Random(1), itertools.count()
    seen: list[plumeria.Held] = []

    def hook(_revocation: plumeria.Revocation) -> None:
        # The client pauses after a failed hook, so only some calls fail.
        if (call := next(hooks)) % 101 == 0:
            raise ERRORS[call % len(ERRORS)]

    def work(held: object) -> None:
        if isinstance(held, plumeria.Held):
            seen.append(held)
        if chance.random() < 0.5:
            raise error

    def block(lock: contextlib.AbstractContextManager[object]) -> None:
        with lock as held:
            work(held)

    def nested() -> None:
        with client.rlock(name, timeout=TIMEOUT):
            block(client.rlock(name))

    # Each way of using the lock comes with a weight and the number of steps at which it
    # can fail.
    uses: list[tuple[int, int, Callable[[], object]]] = [
        (200, 6, lambda: block(client.lock(name, timeout=TIMEOUT))),
        (200, 12, nested),
        (10, 25, lambda: block(client.lock(name, cache=False, timeout=TIMEOUT))),
        (10, 25, lambda: block(client.lock_all([name, f"{name}/2"], timeout=TIMEOUT))),
        (10, 25, lambda: block(client.semaphore(name, 1, timeout=TIMEOUT))),
        (10, 45, lambda: client.run_once(name, work, period=0.001, retry=True)),
        (2, 35, lambda: block(client.lock(f"{name}/busy", timeout=0.06))),
    ]
    with (
        Client(on_revoke=hook) as client,
        client.lock(f"{name}/witness") as witness,
        other.lock(f"{name}/busy"),
    ):
        thrown = 0
        while thrown < 10_000:
            [(_, steps, use)] = chance.choices(uses, [use[0] for use in uses])
            error = chance.choice(ERRORS)()
            thrown += fails(use, error, chance.randrange(steps))
        assert witness.valid and not any(held.valid for held in seen)
        until(lambda: not other.inspect(f"{name}/busy").waiters)
        check_nothing_is_left(other, name)
        check_nothing_is_left(client, name)


def test_cancelled_tasks_and_hooks_leave_no_lock(other: Client, name: str) -> None:
    chance, hooks = random.Random(1), itertools.count()

    async def hook(_revocation: plumeria.Revocation) -> None:
        if next(hooks) == 0:
            raise asyncio.CancelledError

    async def use(client: plumeria.AsyncClient) -> None:
        async with client.lock(name):
            await asyncio.sleep(0)
            raise MemoryError

    async def main() -> None:
        async with plumeria.AsyncClient(on_revoke=hook) as client:
            for _ in range(100):
                tasks = [asyncio.create_task(use(client)) for _ in range(10)]
                for task in chance.sample(tasks, 7):
                    await asyncio.sleep(0)
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
            await asyncio.to_thread(check_nothing_is_left, other, name)

    asyncio.run(main())


def test_endless_recursion_leaves_no_lock(
    client: Client, other: Client, name: str
) -> None:
    def descend(depth: int = 0) -> int:
        """Returns the maximum depth, and uses the lock at each depth near it."""
        try:
            deepest = descend(depth + 1)
        except RecursionError:
            deepest = depth
        if deepest - depth < 20:
            with client.lock(name, timeout=TIMEOUT) as held:
                held.check()
        return deepest

    descend()
    check_nothing_is_left(other, name)


def test_the_hook_runs_after_threads_and_descriptors_had_run_out(
    script: Callable[[str], Script], other: Client, name: str
) -> None:
    program = script("""
        import resource
        client = plumeria.Client(on_revoke=lambda lock: None)
        threading.stack_size(1 << 60)
        try:
            client.connect()
        except RuntimeError:
            threading.stack_size(0)
        with client.lock_all([NAME, NAME + "/2"]):
            limits = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
        input("exhausted\\n")
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        input()
    """)
    assert program.line() == "exhausted"
    with other.lock(name, timeout=TIMEOUT):
        # After this long, waiting for the next revoke needs a file descriptor.
        time.sleep(0.2)
        program.go_on()
    check_nothing_is_left(other, name)
    program.go_on()
    program.finish()


def test_an_exception_from_another_thread_ends_a_wait(
    client: Client, other: Client, name: str
) -> None:
    ident: Future[int] = Future()

    def wait() -> None:
        ident.set_result(threading.get_ident())
        client.lock(name).acquire()

    with other.lock(name):
        waiter = in_thread(wait)
        until(lambda: other.inspect(name).waiters)
        frames, thread = sys._current_frames, ident.result()
        until(lambda: frames()[thread].f_code.co_name == "_wait_readable")
        ctypes.pythonapi.PyThreadState_SetAsyncExc(
            ctypes.c_ulong(thread), ctypes.py_object(SystemExit)
        )
        assert isinstance(waiter.exception(TIMEOUT), SystemExit)
    until(lambda: is_free(other, name))


def test_a_section_nested_in_a_stale_one_in_a_generator_fails_after_a_lease(
    cluster: Cluster, name: str
) -> None:
    @contextlib.contextmanager
    def locked() -> Iterator[None]:
        with client.lock(name):
            yield

    errors = []
    with Client(lease=3) as client, pytest.raises(plumeria.LockLost), locked():
        cluster.lose_locks(client)
        with pytest.raises(plumeria.LockTimeout) as error, locked():
            pass
        errors.append(str(error.value))
    assert "gave up waiting" in errors[0]


def test_a_child_task_of_a_stale_section_fails_after_a_lease(
    cluster: Cluster, name: str
) -> None:
    results: list[BaseException | None] = []

    async def child(client: plumeria.AsyncClient) -> None:
        async with client.lock(name):
            pass

    async def main() -> None:
        async with plumeria.AsyncClient(lease=3) as client, client.lock(name):
            cluster.lose_locks(client)
            results.extend(await asyncio.gather(child(client), return_exceptions=True))

    with pytest.raises(plumeria.LockLost):
        asyncio.run(main())
    assert isinstance(results[0], plumeria.LockTimeout)


def test_an_acquire_warns_of_a_dropped_lock_object(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    lock = client.lock(name)
    assert lock.acquire() and not client.lock(name).acquire(blocking=False)
    assert "garbage-collected" not in caplog.text
    lock = client.lock(name)
    assert not lock.acquire(blocking=False) and "garbage-collected" in caplog.text


def test_a_late_token_read_returns_zero_if_a_waiter_already_has_the_token(
    name: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with plumeria.AsyncClient() as client:
            lock = client.lock(name)
            async with lock as first:
                waiter = asyncio.create_task(lock.acquire())
                await asyncio.sleep(0)
            assert first.token == 0
            assert await waiter and lock.held.token > first.token == 0
            lock.release()

    asyncio.run(main())
    assert caplog.text.count("token 0") == 1
