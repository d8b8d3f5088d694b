"""The blocking client."""

import datetime
import threading
from collections.abc import Callable, Iterable
from typing import Any, Self, overload

from plumeria._background import has_other_threads
from plumeria._decorators import LockDecorator, by_name
from plumeria._functions import check_runs_at_once, has_finished
from plumeria._hooks import HookThread
from plumeria._locks import Claim, Lock, LockSet, RLock, TicketLock
from plumeria._mistakes import Allow, check_job_outside_atomic, watching_loop
from plumeria._once import OnceResult, Run, check_job, periods_of
from plumeria._reports import Reporter
from plumeria._semaphores import Semaphore, SemaphoreState, semaphore_state
from plumeria._session import (
    BaseClient,
    check_claim,
    check_options,
    check_ticket,
    name_pairs,
)
from plumeria._waiting import wait
from plumeria._watch import LockState, Watch, lock_state
from plumeria.errors import Unavailable


class Client(BaseClient):
    """A client for the lock service, which all your threads can share.

    It opens a session on first use, and a new one after a lost session or a `fork()`.
    Its locks are released when you close it or the process exits.

    At exit, the revoke hook runs only if no other thread holds a lock. A forked child
    holds none of its parent's locks, so if it needs the parent's token, read
    `Held.token` before forking.

    Ctrl-C stops a wait immediately. An exception injected by another thread, such as
    Dramatiq's time limit, stops it within a second. Under gevent or eventlet, each
    blocking wait may need two file descriptors, so raise the open file limit if many
    greenlets wait at once.

    You can pickle clients, decorated functions, and lock objects without a ticket. Each
    copy has its own session, threads and file descriptors until it is
    garbage-collected, and starts without any locks.
    """

    _hook_runner = HookThread
    _reporter = Reporter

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
    ) -> Lock: ...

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
    ) -> LockDecorator: ...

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
    ) -> Lock | LockDecorator:
        """Returns a lock object for a `with` block, a decorator or `acquire`.

        Args:
            name: 1 to 255 bytes of UTF-8 without control characters. A decorator also
                accepts a function that builds the name from the call's arguments.
            shared: Whether other shared holders may hold the lock at the same time.
            timeout: Maximum wait in seconds. With 0, the client waits only for the
                cluster's response. Default: no limit. This is redis-py's
                `blocking_timeout`; its `timeout` corresponds to `max_hold`.
            cache: Overrides the client's `cache` option for this lock.
            max_hold: Seconds after which the lock becomes invalid and is released, even
                if your code hangs. It must be more than 0. Default: no limit.
            outage_grace: Grace period in seconds (1 s to 24 hours) during which the
                lock is suspended rather than lost once its lease runs out.
                `Held.confirm` and leaving the block then wait for the cluster. Another
                client may hold the lock meanwhile, so confirm it before each step, or
                use a fence. Default: none.
            allow: Checks to disable, if your code is correct despite their error or
                warning: "release-before-commit", "event-loop", "literal-name",
                "unfinished-work", "truth-value" or "no-table".
            ticket: A ticket from `Held.transfer`. A valid ticket claims the lock ahead
                of all waiters; otherwise, you wait as usual. `Held.claimed` tells you
                which happened.

        Raises:
            InvalidArgument: The ticket is damaged or belongs to another lock. If it is
                from a cluster with a different name, `with` or `acquire` raises this
                instead.
        """
        options = (timeout, cache, max_hold, outage_grace, allow)
        if ticket is not None:
            check_claim(ticket, options)
            return TicketLock(self._session, name, shared, options, ticket)
        try:
            return Lock(self._session, name, shared, options)
        except TypeError:
            check_options(options)
            if callable(name):
                return LockDecorator(
                    name, by_name(Lock, self._session, shared, options)
                )
            raise

    @overload
    def rlock(
        self,
        name: str,
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> RLock: ...

    @overload
    def rlock(
        self,
        name: Callable[..., str],
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> LockDecorator: ...

    def rlock(
        self,
        name: Any,
        *,
        shared: bool = False,
        timeout: float | None = None,
        cache: bool | None = None,
        max_hold: float | None = None,
        outage_grace: float | None = None,
        allow: Allow = None,
    ) -> RLock | LockDecorator:
        """Like `lock`, but reentrant: the holding thread can acquire it again."""
        options = (timeout, cache, max_hold, outage_grace, allow)
        try:
            return RLock(self._session, name, shared, options)
        except TypeError:
            check_options(options)
            if callable(name):
                return LockDecorator(
                    name, by_name(RLock, self._session, shared, options)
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
    ) -> LockSet:
        """Like `lock`, but acquires several locks atomically.

        The client holds none of them while it waits, so their order cannot cause a
        deadlock. `names` lists the exclusive locks, and `shared` the shared ones.
        """
        pairs = name_pairs(names, shared)
        options = (timeout, cache, max_hold, outage_grace, allow)
        try:
            return LockSet(self._session, pairs, options)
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
    ) -> Lock:
        """Like `lock` with a ticket, but for a job that must start at most once.

        `with` or `acquire` takes the lock ahead of all waiters, with a new token, or
        raises `TicketSpent` if the ticket has been used or has expired. A claim that
        times out may still spend the ticket, in which case the client releases the
        lock.

        Raises:
            InvalidArgument: The ticket is damaged. If it is from another cluster,
                `with` or `acquire` raises this instead.
        """
        options = (timeout, None, max_hold, outage_grace, allow)
        check_claim(ticket, options)
        return Claim(self._session, ticket, options)

    def cancel_ticket(self, ticket: str) -> bool:
        """Frees a lock parked by `Held.transfer`. This does not stop a queued job.

        Returns False if the ticket has been used or has expired.

        Raises:
            Unavailable: No primary responded. The lock is freed at its deadline.
        """
        check_ticket(ticket)
        self._session.prepare(takes_lock=True)
        return wait(self._session.cancel_ticket(ticket))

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
    ) -> Semaphore:
        """Like `lock`, but for a semaphore permit. Waiters are served in order.

        Args:
            name: The semaphore's name. A lock with the same name is unrelated.
            limit: Maximum number of units across all holders.
            weight: Number of units in each permit acquired through this object.
        """
        options = (timeout, False, max_hold, outage_grace, allow)
        try:
            return Semaphore(self._session, name, limit, weight, options)
        except TypeError:
            check_options(options)
            raise

    def run_once[R](
        self,
        name: str,
        job: Callable[[Run], R],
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
        """Calls `job`, unless it has already run in this period or is still running.

        The job runs under the lock `name`, and its exceptions propagate to the caller.

        Args:
            period: Length of each period in seconds, at most 366 days.
            offset: Start of the first period, in seconds since the Unix epoch.
            start: Together with `end`, defines a single period of any length, instead
                of `period`. Both must be timezone-aware.
            retry: If False, the job starts at most once per period. If True, later
                calls restart it until it succeeds, so it may run twice.
            max_hold: See `lock`.
            outage_grace: See `lock`. The call also waits this long for a primary, but
                not past the end of the period.

        Raises:
            LockLost: The job's lock was lost.
            Unavailable: No primary responded. The period may still count as done.
        """
        check_job(job)
        check_runs_at_once(job)
        periods = periods_of(period, offset, start, end)
        lock = self.lock(
            name, cache=False, max_hold=max_hold, outage_grace=outage_grace, allow=allow
        )
        check_job_outside_atomic(lock)
        run = Run()
        self._session.prepare(takes_lock=True)
        try:
            with self._session.waiting(name, "run"), watching_loop(lock):
                status, by = wait(
                    lock._begin_once(run, periods, retry, threading.get_ident())
                )
            if status != "ran":
                return OnceResult(status, None, *(by or (None, None, None)))
            try:
                value = has_finished(lock, job, job(run))
            except SystemExit as end_of_job:
                is_success = end_of_job.code in (0, None)
                wait(run._succeeded() if is_success else run._failed())
                raise
            except Exception:
                wait(run._failed())
                raise
            wait(run._succeeded())
        except BaseException as error:
            lock._undo_run(run, error).wait()
            raise
        lock._release_held(run).wait()
        return OnceResult(status, value)

    def inspect(self, name: str) -> LockState:
        """Returns a lock's holders, waiters and published values."""
        self._session.prepare()
        return lock_state(wait(self._session.inspect(name)))

    def inspect_semaphore(self, name: str) -> SemaphoreState:
        """Returns a semaphore's holders and waiters."""
        self._session.prepare()
        return semaphore_state(wait(self._session.inspect_semaphore(name)))

    def watch(self, name: str, *, prefix: bool = False) -> Watch:
        """Watches a lock or, with `prefix`, all locks whose names start with `name`."""
        return Watch(self._session, name, prefix)

    def connect(self) -> None:
        """Opens the session now, so that configuration errors surface early.

        Raises:
            Unavailable: No primary responded within `connect_timeout`.
        """
        self._session.prepare()
        wait(self._session.connect())

    def close(self) -> None:
        """Invalidates all held locks, runs the revoke hook, and releases them.

        The call first waits for other threads to leave their `with` blocks, for at most
        one lease or 15 s. Any lock still in a block after that remains held, as it
        would after a crash. A closed client cannot be reopened.

        The call does not wait for the block that you call it from, unless that block is
        in a generator and the application has other threads or tasks.

        Raises:
            Unavailable: No primary confirmed the release. Locks expire with the lease.
            PlumeriaError: The revoke hook failed. You can call `close` again.
        """
        self._session.check_not_in_hook()
        self._session.free_own_locks(threading.get_ident(), not has_other_threads())
        try:
            wait(self._session.close())
        except Unavailable:
            self._session.join_threads()
            raise
        self._session.join_threads()

    def __enter__(self) -> Self:
        self._warn_if_closed()
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
