"""Only its own thread can reenter an `rlock`, not a later one with the same id."""

import asyncio
import contextlib
import contextvars
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import TIMEOUT, until

import plumeria


def dependency(lock):
    with lock as held:
        yield held


def manual_dependency(lock):
    lock.acquire()
    yield lock.held
    lock.release()


def on_new_thread(function):
    """Returns the finished thread's id and the result."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(lambda: (threading.get_ident(), function())).result(TIMEOUT)


@pytest.mark.parametrize("take", [dependency, manual_dependency])
def test_a_thread_that_reuses_an_exited_threads_id_does_not_own_the_lock(
    client, name, take
):
    def try_two_threads():
        """Returns None unless the OS gave both threads the same id."""
        lock = client.rlock(f"{name}/{uuid.uuid4()}")
        with contextlib.closing(take(lock)) as block:
            old_id, held = on_new_thread(lambda: next(block))
            new_id, seen = on_new_thread(
                lambda: (lock.held, lock.acquire(blocking=False), is_released(lock))
            )
            return (*seen, held.valid) if new_id == old_id else None

    assert until(try_two_threads) == (None, False, False, True)


def is_released(lock):
    with contextlib.suppress(plumeria.NotHeld):
        lock.release()
        return True
    return False


@pytest.mark.parametrize("take", [dependency, manual_dependency])
def test_a_second_request_on_the_holders_thread_is_rejected(client, name, take):
    # An earlier acquisition in the parent context must not hide the mistake.
    with client.rlock(name):
        pass
    first, second = (take(client.rlock(name)) for _ in range(2))
    # anyio runs each half of a dependency like this.
    held = contextvars.copy_context().run(next, first)
    with pytest.raises(plumeria.InvalidArgument, match=r"use lock\(\) instead"):
        contextvars.copy_context().run(next, second)
    assert held.valid
    assert list(first) == [] and not held.valid


def test_only_the_holding_task_reenters(client, name):
    @contextlib.asynccontextmanager
    async def locked():
        with client.rlock(name) as held:
            yield held

    async def enter():
        with client.rlock(name) as held:
            return held

    async def main():
        async with locked() as outer:
            assert await enter() is outer
        with client.rlock(name) as outer:
            assert await enter() is outer
            with pytest.raises(plumeria.InvalidArgument, match="AsyncClient"):
                await asyncio.create_task(enter())

    asyncio.run(main())


async def call(function):
    function()


NESTINGS = {
    "call": lambda function: function(),
    "copy of the context": lambda function: contextvars.copy_context().run(function),
    "event loop": lambda function: asyncio.run(call(function)),
}


@pytest.mark.parametrize("nesting", NESTINGS)
@pytest.mark.parametrize("take", [dependency, manual_dependency])
def test_nested_code_reenters(client, name, take, nesting):
    locked, entered = contextlib.contextmanager(take), []

    def enter():
        with locked(client.rlock(name)) as inner:
            entered.append(inner)

    with locked(client.rlock(name)) as outer, client.rlock(name + "/other"):
        for _ in range(2):
            NESTINGS[nesting](enter)
    assert entered == [outer, outer]


def test_code_in_an_empty_context_reenters(client, name):
    """Only an enclosing `with` statement shows that such code is nested."""

    def enter(allow=None):
        with client.rlock(name, allow=allow) as inner:
            return inner

    with client.rlock(name) as outer:
        assert contextvars.Context().run(enter) is outer
    with contextlib.contextmanager(dependency)(client.rlock(name)) as outer:
        with pytest.raises(plumeria.InvalidArgument, match="event-loop"):
            contextvars.Context().run(enter)
        assert contextvars.Context().run(enter, ["event-loop"]) is outer
