"""The lock objects of `AsyncClient`."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, Generic, ParamSpec, TypeVar

from plumeria import _native
from plumeria._locks import describe, timeout_of
from plumeria._waiting import wait_async
from plumeria.errors import LockTimeout

P = ParamSpec("P")
R = TypeVar("R")
H = TypeVar("H", bound=_native.Held)


class AsyncHeld(_native.Held):
    """The use of a lock by one task, until it is released or lost."""

    __slots__ = ()

    async def publish(self, value: str) -> None:
        """Like `Held.publish`."""
        await wait_async(self._publish(value))

    async def wait_lost(self) -> None:
        """Waits until the lock is invalid."""
        await wait_async(self._lost())


def current_owner() -> int:
    """Id of the running task. It is 0 outside an event loop."""
    try:
        return id(asyncio.current_task())
    except RuntimeError:
        return 0


class Awaiting(_native.Request, Generic[H]):
    """What locks, sets and semaphores for asyncio have in common."""

    __slots__ = ()
    _empty: type[H]

    async def _acquire(self, timeout: float | None, is_block: bool) -> list[H]:
        self._client.prepare()
        owner = current_owner()
        if held := self._take(self._empty(), owner, is_block):
            return [held]
        locks = [self._empty() for _ in self._names]
        granted = await wait_async(self._begin(timeout, owner))
        self._record(granted, locks, owner, is_block)
        return locks

    async def acquire(
        self, blocking: bool = True, timeout: float | None = None
    ) -> bool:
        """Like `Lock.acquire`. A cancelled task leaves the queue."""
        try:
            await self._acquire(timeout_of(self, blocking, timeout), False)
        except LockTimeout:
            return False
        return True

    def release(self) -> None:
        """Like `Lock.release`. As with `asyncio.Lock`, this is no coroutine."""
        self._give(current_owner(), None)

    def locked(self) -> bool:
        """Whether a task of this process holds the lock through this object."""
        return self._is_locked()

    async def __aenter__(self) -> object:
        raise NotImplementedError

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._give(current_owner(), error)

    def __call__(
        self, function: Callable[P, Awaitable[R]]
    ) -> Callable[P, Coroutine[Any, Any, R]]:
        """Decorates a coroutine function, so that each call holds the lock."""
        if not inspect.iscoroutinefunction(function):
            raise TypeError(f"{function!r} is not a coroutine function; use Client")

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            async with self:
                result: R = await function(*args, **kwargs)
                return result

        return locked

    def __repr__(self) -> str:
        return describe(self)


class AsyncLock(Awaiting[AsyncHeld]):
    """Like `Lock`, for `async with`. Tasks can share this object."""

    __slots__ = ()
    _empty = AsyncHeld

    async def __aenter__(self) -> AsyncHeld:
        return (await self._acquire(self._timeout, True))[0]

    @property
    def name(self) -> str:
        """Name of the lock."""
        return self._names[0]

    @property
    def held(self) -> AsyncHeld | None:
        """The use that `release` would end, or None if the lock is not held."""
        held: AsyncHeld | None = self._held(current_owner())
        return held


class AsyncLockSet(Awaiting[AsyncHeld]):
    """Like `LockSet`, for `async with`."""

    __slots__ = ()
    _empty = AsyncHeld

    async def __aenter__(self) -> dict[str, AsyncHeld]:
        return {held.name: held for held in await self._acquire(self._timeout, True)}
