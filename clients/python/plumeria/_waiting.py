"""Waits for native operations the same way that Python waits for sockets.

Signal handlers run within 50 ms, and gevent and eventlet can switch to another
greenlet. Leaving a wait in any way cancels its operation.
"""

import asyncio
import select
import sys
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

from plumeria._native import Doorbell

if TYPE_CHECKING:
    from plumeria._native import Operation

# Waits until a descriptor is readable. The timeout, in seconds, is only a hint.
Sleep = Callable[[int, float], object]

# Maximum timeout for one poll() call, whose value in ms must fit in a C int.
_POLL_MAX_S = 86_400.0
# The same, for application threads. An exception injected by another thread, such as
# Dramatiq's time limit, is only raised when the call returns.
_APPLICATION_POLL_MAX_S = 0.5
# gevent's event type for a readable descriptor.
_GEVENT_READ = 1


def wait[T](operation: Operation[T], sleep: Sleep | None = None) -> T:
    """Blocks until the operation has finished, and returns its result."""
    try:
        # A doorbell costs eight system calls, so a thread's short waits do without one.
        may_block = not (sleep or "gevent" in sys.modules or "eventlet" in sys.modules)
        result = operation.wait_briefly() if may_block else None
        result = result or wait_at_most(operation, None, sleep)
    except BaseException:
        operation.cancel()
        raise
    assert result is not None
    return result[0]


def wait_at_most[T](
    operation: Operation[T], timeout: float | None, sleep: Sleep | None = None
) -> tuple[T] | None:
    """Returns `(result,)`, or `None` after `timeout` seconds."""
    deadline = None if timeout is None else time.monotonic() + timeout
    longest = _POLL_MAX_S if sleep else _APPLICATION_POLL_MAX_S
    # No doorbell outlives its wait, so applications can close all descriptors later.
    doorbell = Doorbell()
    try:
        while (result := operation.poll(doorbell, 0)) is None:
            left = longest if deadline is None else deadline - time.monotonic()
            if left <= 0:
                break
            (sleep or _wait_readable)(doorbell.fileno(), min(left, longest))
            doorbell.drain()
        return result
    finally:
        operation.cancel()
        doorbell.close()


def _wait_readable(descriptor: int, timeout: float) -> None:
    # eventlet removes poll(). The unpatched select() rejects descriptors above 1023.
    if hasattr(select, "poll"):
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        poller.poll(timeout * 1000)
    else:
        select.select([descriptor], [], [], timeout)


def sleep_of_new_thread() -> Sleep:
    """Returns how a background thread started now should wait indefinitely.

    After monkey patching, the thread is a greenlet, which must not block its hub even
    if the application left `select` unpatched. Nor may it keep `gevent.wait()` from
    returning.
    """
    monkey, patcher = (
        sys.modules.get("gevent.monkey"),
        sys.modules.get("eventlet.patcher"),
    )
    if monkey is not None and monkey.is_module_patched("threading"):
        return _wait_in_gevent
    if patcher is not None and patcher.is_monkey_patched("thread"):
        hubs = sys.modules["eventlet.hubs"]
        return lambda descriptor, _timeout: hubs.trampoline(descriptor, read=True)
    return _wait_readable


def _wait_in_gevent(descriptor: int, _timeout: float) -> None:
    hub = sys.modules["gevent"].get_hub()
    with hub.loop.io(descriptor, _GEVENT_READ, ref=False) as watcher:
        hub.wait(watcher)


class _Dispatcher:
    """Wakes one event loop's waiting tasks through a single doorbell."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.doorbell = Doorbell()
        self.waiting: dict[int, asyncio.Future[None]] = {}
        # Whether to close the doorbell as soon as no task is waiting.
        self.is_retired = False
        loop.add_reader(self.doorbell.fileno(), self._wake)

    def _wake(self) -> None:
        for key in self.doorbell.drain():
            woken = self.waiting.get(key)
            if woken is not None and not woken.done():
                woken.set_result(None)

    def close_if_done(self, loop: asyncio.AbstractEventLoop) -> None:
        is_unused = not self.waiting or loop.is_closed()
        if self.is_retired and is_unused and self.doorbell.fileno() >= 0:
            if not loop.is_closed():
                loop.remove_reader(self.doorbell.fileno())
            self.doorbell.close()


_dispatchers: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Dispatcher] = (
    weakref.WeakKeyDictionary()
)


async def wait_async[T](operation: Operation[T]) -> T:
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
        dispatcher.close_if_done(loop)


async def finishes_within(operation: Operation[object], timeout: float | None) -> bool:
    """Suspends the task until the operation has finished, for at most `timeout` s."""
    try:
        async with asyncio.timeout(timeout):
            await wait_async(operation)
    except TimeoutError:
        return False
    return True


def retire_doorbells() -> None:
    """Closes the descriptors for the running loop and for closed loops.

    Tasks that are still waiting keep their doorbell, and later waits get a new one.
    """
    running = asyncio.get_running_loop()
    for reference in _dispatchers.keyrefs():
        loop = reference()
        if loop is running or (loop is not None and loop.is_closed()):
            if (dispatcher := _dispatchers.pop(loop, None)) is not None:
                dispatcher.is_retired = True
                dispatcher.close_if_done(loop)
