"""Runs the application's revoke hook, for one lock at a time."""

import asyncio
import contextlib
import contextvars
import inspect
import logging
import weakref
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from plumeria._background import EXHAUSTED_PAUSE_S, Consumer
from plumeria._functions import has_run
from plumeria._waiting import wait_async

if TYPE_CHECKING:
    from plumeria._native import Client, Operation, Revocation, Revocations

_log = logging.getLogger("plumeria")
_FAILURE_MESSAGE = (
    "the revoke hook for %r failed; the client keeps the lock and tries again"
)

# The argument of the hook call that the current code belongs to. Tasks inherit it.
_revocation: contextvars.ContextVar[Revocation] = contextvars.ContextVar("revocation")


class Hook:
    """Base class for the hook runners of `Client` and `AsyncClient`."""

    def __init__(self, hook: Callable[[Revocation], object], client: Client) -> None:
        self._hook = hook
        self._client = weakref.ref(client)
        self._running: Revocation | None = None

    def start(self, client: Client) -> None:
        """Makes sure that the hook can run."""
        raise NotImplementedError

    def is_caller(self) -> bool:
        """Whether the current code is running inside a call to this hook."""
        return self._running is not None and _revocation.get(None) is self._running

    @contextlib.contextmanager
    def _call(self, revocation: Revocation) -> Iterator[None]:
        """Wraps one call to the hook, and reports its result to the client."""
        has_succeeded = False
        outside = _revocation.set(revocation)
        self._set_running(revocation)
        try:
            yield
            has_succeeded = True
        finally:
            self._set_running(None)
            revocation._end(has_succeeded)
            # The garbage collector can close a hook's coroutine in another context.
            with contextlib.suppress(ValueError):
                _revocation.reset(outside)

    def _set_running(self, revocation: Revocation | None) -> None:
        self._running = revocation
        if (client := self._client()) is not None:
            client.set_hook_running(revocation is not None)


class HookThread(Hook):
    """Runs a `Client`'s hook on a dedicated thread."""

    def __init__(self, hook: Callable[[Revocation], object], client: Client) -> None:
        if inspect.iscoroutinefunction(hook):
            raise TypeError("on_revoke is a coroutine function; use AsyncClient")
        super().__init__(hook, client)
        self.consumer = Consumer("hook")

    def start(self, client: Client) -> None:
        """Starts the thread, unless this process already has one."""
        if self.consumer.thread is None:
            self.consumer.start(client.revocations().next, self._run)

    def _run(self, revocation: Revocation) -> None:
        try:
            with self._call(revocation):
                if inspect.isawaitable(has_run(self._hook, self._hook(revocation))):
                    raise TypeError("on_revoke returned an awaitable; use AsyncClient")
        except BaseException:
            # Even SystemExit must not stop this thread, or no lock would be given back.
            _log.exception(_FAILURE_MESSAGE, revocation.name)


class HookTask(Hook):
    """Runs an `AsyncClient`'s hook on the event loop that uses the client."""

    task: asyncio.Task[None] | None = None
    _wait: Operation[Revocation | None] | None = None

    def start(self, client: Client) -> None:
        """Starts the task, unless the running event loop already has one."""
        loop = asyncio.get_running_loop()
        if self.task is None or self.task.done() or self.task.get_loop() is not loop:
            # A task on a closed loop never finishes, and its wait would block the
            # queue.
            if self._wait and self.task and self.task.get_loop().is_closed():
                self._wait.cancel()
            run = self._run(client.revocations())
            self.task = loop.create_task(run, name="plumeria-hook")

    async def _run(self, queue: Revocations) -> None:
        while (revocation := await self._next(queue)) is not None:
            try:
                with self._call(revocation):
                    result = self._hook(revocation)
                    if inspect.isawaitable(result):
                        result = await result
                    has_run(self._hook, result)
            except asyncio.CancelledError:
                # The hook may simply have awaited another task that was cancelled.
                task = asyncio.current_task()
                assert task is not None
                if task.cancelling():
                    raise
                _log.exception(_FAILURE_MESSAGE, revocation.name)
            except Exception:
                _log.exception(_FAILURE_MESSAGE, revocation.name)

    async def _next(self, queue: Revocations) -> Revocation | None:
        while True:
            try:
                wait = queue.next()
                if asyncio.current_task() is self.task:
                    self._wait = wait
                return await wait_async(wait)
            except OSError, MemoryError:
                await asyncio.sleep(EXHAUSTED_PAUSE_S)
