"""The asyncio client."""

import asyncio
import datetime
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Self, overload

from plumeria._async_locks import (
    AsyncClaim,
    AsyncLock,
    AsyncLockSet,
    AsyncTicketLock,
    current_task,
    finish,
    task_of_section,
)
from plumeria._decorators import AsyncLockDecorator, by_name
from plumeria._functions import has_finished
from plumeria._hooks import HookTask
from plumeria._mistakes import Allow
from plumeria._once import AsyncRun, OnceResult, check_job, periods_of
from plumeria._reports import LoopReporter
from plumeria._semaphores import AsyncSemaphore, SemaphoreState, semaphore_state
from plumeria._session import (
    BaseClient,
    check_claim,
    check_options,
    check_ticket,
    name_pairs,
)
from plumeria._waiting import retire_doorbells, wait_async
from plumeria._watch import AsyncWatch, LockState, lock_state
from plumeria.errors import Unavailable


class AsyncClient(BaseClient):
    """The asyncio version of `Client`.

    The lease is renewed even while the event loop is blocked. `on_revoke` and
    `on_session_lost` may be coroutine functions. They run on the event loop, so if you
    use them, close the client before the loop stops.

    Before moving the client to another loop, cancel the old loop's tasks, as
    `asyncio.run` does. Otherwise, its revoke hook may remain blocked.
    """

    _hook_runner = HookTask
    _reporter = LoopReporter

    @overload
    def lock(
        self,
        name: str,
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
        ticket: str | None = None,
    ) -> AsyncLock: ...

    @overload
    def lock(
        self,
        name: Callable[..., str],
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> AsyncLockDecorator: ...

    def lock(
        self,
        name: Any,
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
        ticket: str | None = None,
    ) -> AsyncLock | AsyncLockDecorator:
        """Async version of `Client.lock`."""
        options = (timeout, cache, max_hold, outage_grace, allow)
        if ticket is not None:
            check_claim(ticket, options)
            return AsyncTicketLock(self._session, name, shared, options, ticket)
        try:
            return AsyncLock(self._session, name, shared, options)
        except TypeError:
            check_options(options)
            if callable(name):
                return AsyncLockDecorator(
                    name, by_name(AsyncLock, self._session, shared, options)
                )
            raise

    def lock_all(
        self,
        names: Iterable[str],
        *,
        shared: Iterable[str] = (),
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> AsyncLockSet:
        """Async version of `Client.lock_all`."""
        pairs = name_pairs(names, shared)
        options = (timeout, cache, max_hold, outage_grace, allow)
        try:
            return AsyncLockSet(self._session, pairs, options)
        except TypeError:
            check_options(options)
            raise

    def claim(
        self,
        ticket: str,
        *,
        timeout: float | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> AsyncLock:
        """Async version of `Client.claim`."""
        options = (timeout, None, max_hold, outage_grace, allow)
        check_claim(ticket, options)
        return AsyncClaim(self._session, ticket, options)

    async def cancel_ticket(self, ticket: str) -> bool:
        """Async version of `Client.cancel_ticket`."""
        check_ticket(ticket)
        self._session.prepare(takes_lock=True)
        return await wait_async(self._session.cancel_ticket(ticket))

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        weight: int = 1,
        timeout: float | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> AsyncSemaphore:
        """Async version of `Client.semaphore`."""
        options = (timeout, False, max_hold, outage_grace, allow)
        try:
            return AsyncSemaphore(self._session, name, limit, weight, options)
        except TypeError:
            check_options(options)
            raise

    async def run_once[R](
        self,
        name: str,
        job: Callable[[AsyncRun], Awaitable[R]],
        *,
        period: float | None = None,
        offset: float = 0,
        start: datetime.datetime | None = None,
        end: datetime.datetime | None = None,
        retry: bool = False,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> OnceResult[R]:
        """Like `Client.run_once`, but takes a coroutine function."""
        check_job(job)
        periods = periods_of(period, offset, start, end)
        lock = self.lock(
            name, cache=False, max_hold=max_hold, outage_grace=outage_grace, allow=allow
        )
        run = AsyncRun()
        self._session.prepare(takes_lock=True)
        try:
            with self._session.waiting(name, "run"):
                turn = lock._begin_once(run, periods, retry, task_of_section())
                status, by = await wait_async(turn)
            if status != "ran":
                return OnceResult(status, None, *(by or (None, None, None)))
            try:
                value = has_finished(lock, job, await job(run))
            except Exception:
                await wait_async(run._failed())
                raise
            await wait_async(run._succeeded())
        except BaseException as error:
            await finish(lock._undo_run(run, error), error)
            raise
        await finish(lock._release_held(run), None)
        return OnceResult(status, value)

    async def inspect(self, name: str) -> LockState:
        """Async version of `Client.inspect`."""
        self._session.prepare()
        return lock_state(await wait_async(self._session.inspect(name)))

    async def inspect_semaphore(self, name: str) -> SemaphoreState:
        """Async version of `Client.inspect_semaphore`."""
        self._session.prepare()
        return semaphore_state(await wait_async(self._session.inspect_semaphore(name)))

    def watch(self, name: str, *, prefix: bool = False) -> AsyncWatch:
        """Like `Client.watch`, but for `async for`."""
        return AsyncWatch(self._session, name, prefix)

    async def connect(self) -> None:
        """Async version of `Client.connect`."""
        self._session.prepare()
        await wait_async(self._session.connect())

    async def close(self) -> None:
        """Async version of `Client.close`."""
        self._session.check_not_in_hook()
        self._session.prepare()
        self._session.free_own_locks(current_task(), not self._has_other_tasks())
        try:
            await wait_async(self._session.close())
        except Unavailable:
            await self._session.join_threads_async()
            raise
        else:
            await self._session.join_threads_async()
        finally:
            retire_doorbells()

    def _has_other_tasks(self) -> bool:
        hook = self._session.hook
        own = {
            asyncio.current_task(),
            hook.task if isinstance(hook, HookTask) else None,
        }
        return not asyncio.all_tasks() <= own

    async def __aenter__(self) -> Self:
        self._warn_if_closed()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
