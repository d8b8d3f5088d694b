"""Logs changes in a client's session, and reports lost sessions to the application."""

import asyncio
import contextlib
import inspect
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from plumeria._background import UnlistedConsumer
from plumeria._functions import has_run
from plumeria.errors import LockLost

if TYPE_CHECKING:
    from plumeria._native import Client, Event

_log = logging.getLogger("plumeria")
_FAILURE_MESSAGE = "on_session_lost failed"


class Reporter:
    """Logs on a dedicated thread, independently of the application's calls."""

    def __init__(self, on_lost: Callable[[LockLost], object] | None) -> None:
        self._check(on_lost)
        self._on_lost = on_lost
        self.consumer = UnlistedConsumer("log")

    def _check(self, on_lost: Callable[[LockLost], object] | None) -> None:
        if on_lost is not None and inspect.iscoroutinefunction(on_lost):
            raise TypeError("on_session_lost is a coroutine function; use AsyncClient")

    def start(self, client: Client) -> None:
        """Starts the thread, unless this process already has one."""
        if self.consumer.thread is None:
            # Python cannot start a thread once the interpreter is shutting down.
            with contextlib.suppress(RuntimeError):
                self.consumer.start(client.events().next, self._report)

    def _report(self, event: Event) -> None:
        kind, is_warning, message = event
        _log.log(logging.WARNING if is_warning else logging.INFO, "%s", message)
        if kind == "lost" and self._on_lost is not None:
            self._notify(self._on_lost, LockLost(message))

    def _notify(self, on_lost: Callable[[LockLost], object], loss: LockLost) -> None:
        try:
            has_run(on_lost, on_lost(loss))
        except BaseException:
            # Even SystemExit must not stop this thread.
            _log.exception(_FAILURE_MESSAGE)


class LoopReporter(Reporter):
    """Runs the application's callback on the event loop that last used the client."""

    _loop: asyncio.AbstractEventLoop | None = None

    def _check(self, on_lost: Callable[[LockLost], object] | None) -> None:
        """Both plain functions and coroutine functions can run in the loop."""

    def start(self, client: Client) -> None:
        """Also records the running loop."""
        if self._on_lost is not None:
            self._loop = asyncio.get_running_loop()
        super().start(client)

    def _notify(self, on_lost: Callable[[LockLost], object], loss: LockLost) -> None:
        async def notify() -> None:
            try:
                if inspect.isawaitable(result := on_lost(loss)):
                    await result
            except Exception:
                _log.exception(_FAILURE_MESSAGE)

        def begin() -> None:
            task = asyncio.create_task(notify())
            _running.add(task)
            task.add_done_callback(_running.discard)

        assert self._loop is not None
        # If the loop is closed, there is no code left that could react.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(begin)


# An event loop keeps only weak references to its tasks.
_running: set[asyncio.Task[None]] = set()
