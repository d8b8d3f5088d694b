"""Who reenters an `rlock`: its own thread, and no later thread with the same id."""

import asyncio
import contextlib
import contextvars
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import TIMEOUT, until

import plumeria
from plumeria import _mistakes


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(_mistakes, "_warned", {})
    return lambda: [line for line in caplog.messages if "inside this rlock" in line]


def dependency(lock):
    with lock as held:
        yield held


def bare_dependency(lock):
    lock.acquire()
    yield lock.held
    lock.release()


def on_new_thread(function):
    """Returns the id of the thread, which has ended, and the result."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(lambda: (threading.get_ident(), function())).result(TIMEOUT)


@pytest.mark.parametrize("take", [dependency, bare_dependency])
def test_a_new_thread_with_the_id_of_an_ended_one_has_no_hold(client, name, take):
    def try_two_threads():
        """Returns None unless the system has given both the same id."""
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


@pytest.mark.parametrize("take", [dependency, bare_dependency])
@pytest.mark.parametrize("allow", [None, ["event-loop"]])
def test_a_second_request_on_the_holders_thread_warns(name, warnings, take, allow):
    with plumeria.Client(strict=True) as client:
        # An earlier use in the parent context must not hide the mistake.
        with client.rlock(name):
            pass
        requests = [take(client.rlock(name, allow=allow)) for _ in range(2)]
        # anyio runs each half of a dependency like this.
        first, second = (contextvars.copy_context().run(next, it) for it in requests)
        assert first is second
        assert [list(request) for request in requests] == [[], []]
    assert ["use lock() instead" in it for it in warnings()] == (
        [] if allow else [True]
    )


async def call(function):
    function()


NESTINGS = {
    "call": lambda function: function(),
    "copy of the context": lambda function: contextvars.copy_context().run(function),
    "event loop": lambda function: asyncio.run(call(function)),
}


@pytest.mark.parametrize("nesting", NESTINGS)
@pytest.mark.parametrize("take", [dependency, bare_dependency])
def test_nested_code_reenters_without_a_warning(client, name, warnings, take, nesting):
    locked, entered = contextlib.contextmanager(take), []

    def enter():
        with locked(client.rlock(name)) as inner:
            entered.append(inner)

    with locked(client.rlock(name)) as outer, client.rlock(name + "/other"):
        for _ in range(2):
            NESTINGS[nesting](enter)
    assert (entered, warnings()) == ([outer, outer], [])


def test_code_in_an_empty_context_reenters(client, name, warnings):
    """Only an enclosing `with` statement shows that such code is nested."""

    def enter():
        with client.rlock(name) as inner:
            return inner

    with client.rlock(name) as outer:
        assert contextvars.Context().run(enter) is outer
    assert not warnings()
    with contextlib.contextmanager(dependency)(client.rlock(name)) as outer:
        assert contextvars.Context().run(enter) is outer
    assert len(warnings()) == 1
