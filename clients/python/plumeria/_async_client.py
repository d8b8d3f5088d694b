"""The client for asyncio."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from plumeria._async_locks import AsyncLock, AsyncLockSet, current_owner
from plumeria._hooks import HookTask
from plumeria._once import AsyncRun, OnceResult, running
from plumeria._semaphores import AsyncSemaphore
from plumeria._session import BaseClient, name_pairs
from plumeria._waiting import wait_async
from plumeria._watch import AsyncWatch, LockState, lock_state

R = TypeVar("R")


class AsyncClient(BaseClient):
    """Like `Client`, for asyncio. A blocked event loop does not stop the renewal.

    `on_revoke` may be a coroutine function. It runs in the event loop, so close such a
    client before the loop ends.
    """

    _hook_runner = HookTask

    def lock(
        self,
        name: str,
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool = True,
        max_hold: float | None = None,
    ) -> AsyncLock:
        """Like `Client.lock`, for `async with`."""
        return AsyncLock(self._session, name, shared, timeout, cache, max_hold, False)

    def lock_all(
        self,
        names: Iterable[str],
        *,
        shared: Iterable[str] = (),
        timeout: float | None = None,
        cache: bool = True,
        max_hold: float | None = None,
    ) -> AsyncLockSet:
        """Like `Client.lock_all`, for `async with`."""
        pairs = name_pairs(names, shared)
        return AsyncLockSet(self._session, pairs, None, timeout, cache, max_hold, False)

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        weight: int = 1,
        timeout: float | None = None,
        max_hold: float | None = None,
    ) -> AsyncSemaphore:
        """Like `Client.semaphore`, for `async with`."""
        session, size = self._session, (name, limit, weight)
        return AsyncSemaphore(session, size, None, timeout, False, max_hold, False)

    async def run_once(
        self,
        name: str,
        job: Callable[[AsyncRun], Awaitable[R]],
        *,
        period: float,
        offset: float = 0,
        retry: bool = False,
        max_hold: float | None = None,
    ) -> OnceResult[R]:
        """Like `Client.run_once`, for a coroutine function."""
        if not callable(job):
            raise TypeError(f"the job must be callable, not {job!r}")
        lock = self.lock(name, cache=False, max_hold=max_hold)
        self._session.prepare()
        granted, status, by = await wait_async(lock._begin_once(period, offset, retry))
        if granted is None:
            return OnceResult(status, None, *(by or (None, None, None)))
        run = AsyncRun()
        with running(lock, granted, run, current_owner()):
            value = await job(run)
            await wait_async(run._succeeded())
        return OnceResult(status, value)

    async def inspect(self, name: str) -> LockState:
        """Like `Client.inspect`."""
        self._session.prepare()
        return lock_state(await wait_async(self._session.inspect(name)))

    def watch(self, name: str, *, prefix: bool = False) -> AsyncWatch:
        """Like `Client.watch`, for `async for`."""
        return AsyncWatch(self._session, name, prefix)

    async def connect(self) -> None:
        """Like `Client.connect`."""
        self._session.prepare()
        await wait_async(self._session.connect())

    async def close(self) -> None:
        """Like `Client.close`."""
        self._session.prepare()
        self._session.free_locks(current_owner())
        await wait_async(self._session.close())

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
