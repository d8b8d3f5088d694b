"""Semaphores and their permits."""

import dataclasses
import sys
import threading
from typing import TYPE_CHECKING, Any

from plumeria import _native
from plumeria._async_locks import Awaiting, current_task
from plumeria._locks import Blocking
from plumeria._mistakes import report_loss
from plumeria._outages import wait_for_confirmation, wait_for_confirmation_async
from plumeria._waiting import finishes_within, wait_at_most
from plumeria.errors import LockLost

if TYPE_CHECKING:
    from plumeria._native import SemaphoreRow


@dataclasses.dataclass(frozen=True)
class PermitState:
    """A permit that is held or awaited. A waiter has no `slot` yet."""

    client: str
    host: str
    pid: int
    weight: int
    token: int
    slot: int | None


@dataclasses.dataclass(frozen=True)
class SemaphoreState:
    """A semaphore's holders and waiters, oldest first."""

    name: str
    holders: tuple[PermitState, ...] = ()
    waiters: tuple[PermitState, ...] = ()


def semaphore_state(row: SemaphoreRow) -> SemaphoreState:
    """Converts a semaphore's state from its native representation."""
    name, holders, waiters = row
    return SemaphoreState(
        name,
        tuple(PermitState(*holder) for holder in holders),
        tuple(PermitState(*waiter) for waiter in waiters),
    )


class _Permit(_native.Held):
    __slots__ = ()

    @property
    def slot(self) -> int:
        """The lowest number, starting at 0, that was free when the permit was granted.

        Several permits can be valid at once, so only compare tokens within a slot.
        """
        return self._slot


class Permit(_Permit):
    """A guard for one acquisition of a semaphore, until it is released or lost."""

    __slots__ = ()

    def confirm(self) -> None:
        """Like `Held.confirm`."""
        wait_for_confirmation(self._confirm())

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Like `Held.wait_lost`."""
        return wait_at_most(self._lost(), timeout) is not None


class AsyncPermit(_Permit):
    """The asyncio version of `Permit`."""

    __slots__ = ()

    async def confirm(self) -> None:
        """Like `Held.confirm`."""
        await wait_for_confirmation_async(self._confirm())

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Like `Held.wait_lost`."""
        return await finishes_within(self._lost(), timeout)


class Semaphore(_native.PermitRequest, Blocking[Permit]):
    """A distributed semaphore from `Client.semaphore`. Threads can share it.

    Entering a `with` block returns a `Permit` or raises `LockTimeout`. Leaving it
    raises `LockLost` if the permit was lost.
    """

    __slots__ = ()
    _guard_type = Permit
    _kind = "permit"

    def __enter__(self) -> Permit:
        permits = [Permit()]
        try:
            return self._wait(permits, self._timeout, sys._getframe(1))[0]
        except BaseException:
            self._undo(permits)
            raise

    def release(self, permit: Permit | None = None) -> None:
        """Releases a permit.

        The default is this thread's newest permit, or else the oldest from `acquire`.

        To release a specific permit, save `held` after acquiring it, and pass that.

        Raises:
            LockLost: The permit had already become invalid. It counts as released.
            NotHeld: The permit is not held, or the call is ambiguous because other
                threads acquired several permits and your code has read `held`.
        """
        try:
            if permit is None:
                self._release(threading.get_ident())
            else:
                self._release_held(permit).wait()
        except LockLost as loss:
            report_loss(self, loss)

    @property
    def held(self) -> Permit | Any:
        """This thread's newest permit. Falls back to the only one held, or None."""
        return self._held(threading.get_ident())


class AsyncSemaphore(_native.PermitRequest, Awaiting[AsyncPermit]):
    """Like `Semaphore`, but for `async with`."""

    __slots__ = ()
    _guard_type = AsyncPermit
    _kind = "permit"

    async def __aenter__(self) -> AsyncPermit:
        return (await self._enter(current_task(), sys._getframe(1)))[0]

    def release(self, permit: AsyncPermit | None = None) -> None:
        """Like `Semaphore.release`. Do not await this method."""
        try:
            if permit is None:
                self._release_soon(current_task())
            else:
                self._release_held(permit).check()
        except LockLost as loss:
            report_loss(self, loss)

    @property
    def held(self) -> AsyncPermit | Any:
        """Like `Semaphore.held`, but for the current task."""
        return self._held(current_task())
