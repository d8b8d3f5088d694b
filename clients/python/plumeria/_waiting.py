"""Waits for native operations in the way that Python waits for sockets.

Signal handlers run during a wait, and gevent can switch to another greenlet. Leaving a
wait in any way cancels its operation.
"""

from __future__ import annotations

import asyncio
import select
import time
import weakref
from typing import TYPE_CHECKING, TypeVar

from plumeria._native import Doorbell

if TYPE_CHECKING:
    from plumeria._native import Operation

T = TypeVar("T")

# Longest single call of poll(), whose limit in ms must fit into a C int.
_POLL_MAX_S = 86_400.0
# Most doorbells that are kept for later waits. Each has two descriptors.
_IDLE_MAX = 8

_idle: list[Doorbell] = []


def wait(operation: Operation[T]) -> T:
    """Blocks until the operation has finished, and returns its result."""
    result = wait_at_most(operation, None)
    assert result is not None
    return result[0]


def wait_at_most(operation: Operation[T], timeout: float | None) -> tuple[T] | None:
    """Returns `(result,)`, or `None` after `timeout` seconds."""
    deadline = None if timeout is None else time.monotonic() + timeout
    doorbell = _take_doorbell()
    try:
        poller = select.poll()
        poller.register(doorbell.fileno(), select.POLLIN)
        while (result := operation.poll(doorbell, 0)) is None:
            left = _POLL_MAX_S if deadline is None else deadline - time.monotonic()
            if left <= 0:
                break
            poller.poll(min(left, _POLL_MAX_S) * 1000)
            doorbell.drain()
        return result
    finally:
        operation.cancel()
        if len(_idle) < _IDLE_MAX:
            _idle.append(doorbell)


def _take_doorbell() -> Doorbell:
    try:
        while (doorbell := _idle.pop()).inherited:
            pass
    except IndexError:
        return Doorbell()
    return doorbell


class _Dispatcher:
    """Wakes the waiting tasks of one event loop through one doorbell."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.doorbell = Doorbell()
        self.waiting: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.doorbell.fileno(), self._wake)

    def _wake(self) -> None:
        for key in self.doorbell.drain():
            woken = self.waiting.get(key)
            if woken is not None and not woken.done():
                woken.set_result(None)


_dispatchers: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Dispatcher] = (
    weakref.WeakKeyDictionary()
)


async def wait_async(operation: Operation[T]) -> T:
    """Suspends the task until the operation has finished, and returns its result."""
    loop = asyncio.get_running_loop()
    dispatcher = _dispatchers.get(loop)
    if dispatcher is None:
        dispatcher = _dispatchers[loop] = _Dispatcher(loop)
    key = id(operation)
    try:
        while (result := operation.poll(dispatcher.doorbell, key)) is None:
            woken = dispatcher.waiting[key] = loop.create_future()
            await woken
        return result[0]
    finally:
        operation.cancel()
        dispatcher.waiting.pop(key, None)
