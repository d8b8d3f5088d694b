"""Runs the program's revoke hook, for one lock at a time."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from plumeria._waiting import wait, wait_async

if TYPE_CHECKING:
    from plumeria._native import Client, Revocation, Revocations

_log = logging.getLogger("plumeria")
_FAILED = "the revoke hook for %r failed; the client keeps the lock and tries again"


class HookThread:
    """Runs the hook of a `Client` on a thread of its own."""

    def __init__(self, hook: Callable[[Revocation], object]) -> None:
        if inspect.iscoroutinefunction(hook):
            raise TypeError("on_revoke is a coroutine function; use AsyncClient")
        self._hook = hook
        self._threads: dict[int, threading.Thread] = {}

    def start(self, client: Client) -> None:
        """Starts the thread if this process has none."""
        if os.getpid() in self._threads:
            return
        queue = client.revocations()
        thread = threading.Thread(
            target=self._run, args=[queue], name="plumeria-hook", daemon=True
        )
        if self._threads.setdefault(os.getpid(), thread) is thread:
            thread.start()

    def _run(self, queue: Revocations) -> None:
        while (revocation := wait(queue.next())) is not None:
            has_succeeded = False
            try:
                if inspect.isawaitable(self._hook(revocation)):
                    raise TypeError("on_revoke returned an awaitable; use AsyncClient")
                has_succeeded = True
            except BaseException:
                # Even SystemExit must not end this thread, or no lock would go back.
                _log.exception(_FAILED, revocation.name)
            finally:
                revocation._end(has_succeeded)


class HookTask:
    """Runs the hook of an `AsyncClient` in the event loop that uses the client."""

    def __init__(self, hook: Callable[[Revocation], object]) -> None:
        self._hook = hook
        self._task: asyncio.Task[None] | None = None

    def start(self, client: Client) -> None:
        """Starts the task if the running event loop has none."""
        loop = asyncio.get_running_loop()
        if self._task is None or self._task.done() or self._task.get_loop() is not loop:
            run = self._run(client.revocations())
            self._task = loop.create_task(run, name="plumeria-hook")

    async def _run(self, queue: Revocations) -> None:
        while (revocation := await wait_async(queue.next())) is not None:
            has_succeeded = False
            try:
                result = self._hook(revocation)
                if inspect.isawaitable(result):
                    await result
                has_succeeded = True
            except Exception:
                _log.exception(_FAILED, revocation.name)
            finally:
                revocation._end(has_succeeded)
