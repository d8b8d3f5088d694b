"""Lock objects for `AsyncClient`."""

import asyncio
import contextlib
import functools
import inspect
import sys
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextvars import ContextVar
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Any

from plumeria import _native
from plumeria._exit import all_sessions
from plumeria._functions import check_is_coroutine, has_finished
from plumeria._locks import describe, means_in_use, timeout_of
from plumeria._mistakes import (
    TRUTH_VALUE,
    check_no_template,
    note_acquire_in_handler,
    report_loss,
    truth_of_lock,
)
from plumeria._outages import wait_for_confirmation_async
from plumeria._waiting import finishes_within, wait_async
from plumeria.errors import LockLost

if TYPE_CHECKING:
    from plumeria._native import Ending, Released


# This task and its nearest ancestors, if they have entered a critical section. The
# native module reads this to find out whether a stale critical section, an `async with`
# block that has lost its lock but is still running, may be waiting for the caller
# (C11).
_section_tasks: ContextVar[tuple[int, ...]] = ContextVar("section_tasks", default=())
_ANCESTORS_MAX = 16
_NOT_AWAITED = (
    "acquire() was not awaited, so it has acquired nothing; use "
    "`if await lock.acquire(...):`. If a library tests the coroutine before it awaits "
    'it, pass allow=["truth-value"] where you take the lock'
)


class AsyncHeld(_native.Held):
    """The asyncio version of `Held`."""

    __slots__ = ()

    async def confirm(self) -> None:
        """Like `Held.confirm`."""
        await wait_for_confirmation_async(self._confirm())

    async def publish(self, value: str) -> None:
        """Like `Held.publish`."""
        await wait_async(self._publish(value))

    async def transfer(self, within: float) -> str:
        """Like `Held.transfer`. If the task is cancelled, the lock may stay parked."""
        await wait_for_confirmation_async(self._confirm_step())
        return await wait_async(_native.begin_transfer(self, within, all_sessions()))

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Like `Held.wait_lost`."""
        return await finishes_within(self._lost(), timeout)


def current_task() -> int:
    """Returns the running task's id, or 0 outside an event loop."""
    try:
        return id(asyncio.current_task())
    except RuntimeError:
        return 0


def task_of_section() -> int:
    """Like `current_task`, but also records the task in `_section_tasks`."""
    task = current_task()
    tasks = _section_tasks.get()
    if task not in tasks:
        _section_tasks.set((*tasks[-_ANCESTORS_MAX:], task))
    return task


async def finish(released: Released, error: BaseException | None) -> None:
    """Waits until a release has been sent. `error` is what the section raised."""
    if isinstance(error, GeneratorExit):
        # A coroutine that is being closed must not suspend.
        released.wait()
    elif (sent := released.sent()) is not None:
        await wait_async(sent)
    released.check()


async def _confirm_and_finish(ending: Ending) -> None:
    """Ends a successful section: waits while its locks are suspended, then releases."""
    try:
        await wait_for_confirmation_async(ending.confirm())
    except BaseException as error:
        released = ending.release()
        # The confirmation's error explains the cause, so `LockLost` must not replace
        # it.
        with contextlib.suppress(LockLost):
            await finish(released, error)
        raise
    await finish(ending.release(), None)


@types.coroutine
def _delegate(coroutine: Any) -> Generator[Any, Any, Any]:
    """Lets a plain generator run a coroutine.

    `coroutine.__await__()` does the same, but returns its result in a `StopIteration`,
    which is slow.
    """
    return (yield from coroutine)


class _Acquiring(Coroutine[Any, Any, bool]):
    """Wraps the coroutine from `acquire` so that it has no truth value.

    A native coroutine is truthy, so a forgotten `await` would look like success.
    """

    __slots__ = ("_lock", "_coroutine", "__weakref__")

    def __init__(
        self, lock: _native.Request, coroutine: Coroutine[Any, Any, bool]
    ) -> None:
        self._lock = lock
        self._coroutine = coroutine

    def __bool__(self) -> bool:
        if self._lock._allowed & TRUTH_VALUE.bit:
            return True
        # A task's `repr` tests its coroutine for truth, even before the task starts.
        is_asyncio = sys._getframe(1).f_globals.get("__package__") == "asyncio"
        if is_asyncio or inspect.getcoroutinestate(self) != inspect.CORO_CREATED:
            return True
        raise TypeError(_NOT_AWAITED)

    def __await__(self) -> Generator[Any, Any, bool]:
        result: bool = yield from _delegate(self._coroutine)
        return result

    # For `yield from` in a generator-based coroutine.
    __iter__ = __await__

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    # Frameworks call `inspect.iscoroutine`, and read attributes such as `cr_frame`.
    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return types.CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_coroutine"), name)


class Awaiting[H: _native.Held](_native.Request):
    """Base class for asyncio locks, lock sets and semaphores."""

    __slots__ = ()
    # The guard class whose empty instances an acquire fills in.
    _guard_type: type[H]
    _kind = "lock"

    async def _enter(self, task: int, frame: FrameType) -> list[H]:
        """Acquires for the `async with` block in `frame`. Returns each lock's guard.

        Guards are created up front, so `_undo` can release them after any exception.
        """
        if self._client.hook is not None:
            # The hook needs a task in this loop, even if the lock is cached.
            self._client.hook.start(self._client)
        locks = [self._guard_type()]
        try:
            if self._take(locks[0], task, frame) is None:
                await self._wait(locks, self._timeout, task, frame)
            return locks
        except BaseException:
            self._undo(locks)
            raise

    async def _wait(
        self, locks: list[H], timeout: float | None, task: int, frame: FrameType | None
    ) -> None:
        """Waits for the grant, and fills `locks` with one guard per name."""
        self._client.prepare(takes_lock=self._kind == "lock")
        locks += [self._guard_type() for _ in self._names[1:]]
        with self._client.waiting(self._names[0], self._kind):
            await wait_async(self._begin(locks, timeout, task, frame))

    # Mocks and frameworks must see that this plain function returns a coroutine.
    @inspect.markcoroutinefunction
    def acquire(
        self, blocking: bool = True, timeout: float | None = None
    ) -> Coroutine[Any, Any, bool]:
        """Like `Lock.acquire`. Cancelling the task removes it from the queue."""
        # The calling task is the one that will read `held` and release the lock. The
        # coroutine may run in a different task, for example under `asyncio.gather`.
        acquiring = self._acquire_for(
            current_task(), blocking, timeout, sys.exception()
        )
        return _Acquiring(self, acquiring)

    async def _acquire_for(
        self,
        task: int,
        blocking: bool,
        timeout: float | None,
        handled: BaseException | None,
    ) -> bool:
        """Like `_enter`, but separate, as a shared coroutine slows cached locks."""
        timeout = timeout_of(self, blocking, timeout)
        task = task or current_task()
        if self._client.hook is not None:
            self._client.hook.start(self._client)
        locks = [self._guard_type()]
        try:
            if self._take(locks[0], task, None) is None:
                await self._wait(locks, timeout, task, None)
            if handled is not None:
                note_acquire_in_handler(self, handled)
            return True
        except BaseException as error:
            self._undo(locks)
            if means_in_use(error):
                return False
            raise

    def release(self) -> None:
        """Like `Lock.release`. As with `asyncio.Lock`, do not await this method."""
        try:
            self._release_soon(current_task())
        except LockLost as loss:
            report_loss(self, loss)

    def locked(self) -> bool:
        """Like `Lock.locked`, but for this process's tasks."""
        return self._is_locked()

    async def __aenter__(self) -> object:
        raise NotImplementedError

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        # `rest` is what is left to wait for: a confirmation (C14), or just the release.
        if (rest := self._leave(current_task(), error)) is None:
            return
        if isinstance(rest, _native.Ending):
            await _confirm_and_finish(rest)
        else:
            await finish(rest, error)

    def __call__[**P, R](
        self, function: Callable[P, Awaitable[R]]
    ) -> Callable[P, Coroutine[Any, Any, R]]:
        """Decorates a coroutine function so that each call runs under the lock."""
        check_is_coroutine(function)
        check_no_template(self, function)

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            async with self:
                return has_finished(self, function, await function(*args, **kwargs))

        return locked

    def __bool__(self) -> bool:
        return truth_of_lock(self)

    def __repr__(self) -> str:
        return describe(self)


class AsyncLock(_native.LockRequest, Awaiting[AsyncHeld]):
    """Like `Lock`, but for `async with`. Tasks can share this object."""

    __slots__ = ()
    _guard_type = AsyncHeld

    async def __aenter__(self) -> AsyncHeld:
        locks = await self._enter(task_of_section(), sys._getframe(1))
        return locks[0]

    @property
    def name(self) -> str:
        """Name of the lock."""
        return self._names[0]

    @property
    def held(self) -> AsyncHeld | Any:
        """Like `Lock.held`, but for the current task."""
        return self._held(current_task())


class AsyncClaim(_native.ClaimRequest, AsyncLock):
    """A parked lock, as returned by `AsyncClient.claim`."""

    __slots__ = ()


class AsyncTicketLock(_native.TicketRequest, AsyncLock):
    """A lock with a ticket, as returned by `AsyncClient.lock`."""

    __slots__ = ()


class AsyncLockSet(_native.SetRequest, Awaiting[AsyncHeld]):
    """Like `LockSet`, but for `async with`."""

    __slots__ = ()
    _guard_type = AsyncHeld

    async def __aenter__(self) -> dict[str, AsyncHeld]:
        locks = await self._enter(task_of_section(), sys._getframe(1))
        return {held.name: held for held in locks}

    async def confirm(self) -> None:
        """Like `LockSet.confirm`, but for the current task."""
        await wait_for_confirmation_async(self._confirm(current_task()))
