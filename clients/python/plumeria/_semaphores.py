"""Semaphores and their permits."""

from __future__ import annotations

import threading

from plumeria import _native
from plumeria._async_locks import Awaiting, current_owner
from plumeria._locks import Blocking
from plumeria._waiting import wait_async, wait_at_most


class _Permit(_native.Held):
    __slots__ = ()

    @property
    def slot(self) -> int:
        """The lowest number, from 0, that no other permit had at the grant.

        Several permits are valid at once, so compare only tokens of the same slot.
        """
        return self._slot


class Permit(_Permit):
    """The use of a semaphore by one thread, until it is released or lost."""

    __slots__ = ()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Like `Held.wait_lost`."""
        return wait_at_most(self._lost(), timeout) is not None


class AsyncPermit(_Permit):
    """Like `Permit`, for asyncio."""

    __slots__ = ()

    async def wait_lost(self) -> None:
        """Like `AsyncHeld.wait_lost`."""
        await wait_async(self._lost())


class Semaphore(Blocking[Permit]):
    """A semaphore of the cluster, from `Client.semaphore`. Threads can share it.

    Entering a `with` block returns a `Permit`, or raises `LockTimeout`. Leaving it
    raises `LockLost` if the permit was lost.
    """

    __slots__ = ()
    _empty = Permit

    def __enter__(self) -> Permit:
        return self._wait(self._timeout, True)[0]

    def release(self, permit: Permit | None = None) -> None:
        """Releases `permit`. Default: this thread's newest permit, or the only one.

        Raises:
            LockLost: The permit had become invalid. It counts as released.
            NotHeld: The permit is not held, or several permits could be meant.
        """
        if permit is None:
            self._give(threading.get_ident(), None)
        else:
            self._give_held(permit)

    @property
    def held(self) -> Permit | None:
        """The permit that `release()` would end, or None."""
        held: Permit | None = self._held(threading.get_ident())
        return held


class AsyncSemaphore(Awaiting[AsyncPermit]):
    """Like `Semaphore`, for `async with`."""

    __slots__ = ()
    _empty = AsyncPermit

    async def __aenter__(self) -> AsyncPermit:
        return (await self._acquire(self._timeout, True))[0]

    def release(self, permit: AsyncPermit | None = None) -> None:
        """Like `Semaphore.release`. This is no coroutine."""
        if permit is None:
            self._give(current_owner(), None)
        else:
            self._give_held(permit)

    @property
    def held(self) -> AsyncPermit | None:
        """The permit that `release()` would end, or None."""
        held: AsyncPermit | None = self._held(current_owner())
        return held
