"""Logs the changes of a client's session, and reports a loss to the program."""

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
_FAILED = "on_session_lost failed"


class Reporter:
    """Logs on a thread of its own, so it needs no call of the program."""

    def __init__(self, on_lost: Callable[[LockLost], object] | None) -> None:
        self._check(on_lost)
        self._on_lost = on_lost
        self.consumer = UnlistedConsumer("log")

    def _check(self, on_lost: Callable[[LockLost], object] | None) -> None:
        if on_lost is not None and inspect.iscoroutinefunction(on_lost):
            raise TypeError("on_session_lost is a coroutine function; use AsyncClient")

    def start(self, client: Client) -> None:
        """Starts the thread if this process has none."""
        if self.consumer.thread is None:
            # Python starts no thread once the interpreter is shutting down.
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
            # Even SystemExit must not end this thread.
            _log.exception(_FAILED)


class LoopReporter(Reporter):
    """Calls the program in the event loop that has used the client last."""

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
                _log.exception(_FAILED)

        def begin() -> None:
            task = asyncio.create_task(notify())
            _running.add(task)
            task.add_done_callback(_running.discard)

        assert self._loop is not None
        # A closed loop has no code left that could react.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(begin)


# An event loop refers to its tasks only weakly.
_running: set[asyncio.Task[None]] = set()
