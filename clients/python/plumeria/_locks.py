"""Lock objects for `Client`."""

import asyncio
import functools
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from plumeria import _native
from plumeria._exit import all_sessions
from plumeria._functions import check_can_decorate, has_finished
from plumeria._mistakes import (
    check_no_template,
    note_acquire_in_handler,
    report_loss,
    truth_of_lock,
    watching_loop,
)
from plumeria._outages import wait_for_confirmation
from plumeria._waiting import wait, wait_at_most
from plumeria.errors import (
    InvalidArgument,
    LockLost,
    LockTimeout,
    Unavailable,
    UnavailableTimeout,
)


class Held(_native.Held):
    """A guard for one acquisition of a lock, until it is released or lost."""

    __slots__ = ()

    def confirm(self) -> None:
        """Waits while the lock is suspended; see `outage_grace` in `Client.lock`.

        If the lock is valid, this returns immediately without sending a request.

        Raises:
            LockLost: The lock has been lost.
            Unavailable: The call would have to wait inside a fenced transaction.
        """
        wait_for_confirmation(self._confirm())

    def publish(self, value: str) -> None:
        """Publishes a string of up to 1 KiB to watchers, until the lock is released.

        Raises:
            LockLost: The lock is invalid.
            Unavailable: No primary responded. The value may have been published.
        """
        wait(self._publish(value))

    def transfer(self, within: float) -> str:
        """Gives up the lock, parks it, and returns a ticket for `Client.lock`.

        Leaving the block afterwards has no effect, and you need not call `release`.

        Args:
            within: Seconds that the recipient has to claim the lock, at most 3600.

        Raises:
            InvalidArgument: `within` is out of range, or the lock is shared, reentrant,
                or belongs to a lock set or `run_once`. The lock remains valid.
            TransferUnknown: The lock may be parked. The exception carries the ticket.
            PlumeriaError: After any other error, the lock is neither parked nor valid.
        """
        wait_for_confirmation(self._confirm_step())
        return wait(_native.begin_transfer(self, within, all_sessions()))

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost. Returns False after `timeout` seconds."""
        return wait_at_most(self._lost(), timeout) is not None


def timeout_of(
    request: _native.Request, blocking: bool, timeout: float | None
) -> float | None:
    """Interprets `acquire`'s arguments as `threading.Lock` does. 0 means don't wait."""
    if not blocking:
        if timeout not in (None, -1):
            raise InvalidArgument("timeout cannot be combined with blocking=False")
        return 0
    if timeout is None:
        return request._timeout
    if timeout == -1:
        return None
    if timeout > threading.TIMEOUT_MAX:
        raise OverflowError("the timeout is too large")
    if not timeout >= 0:
        raise InvalidArgument(f"the timeout must be 0 or more seconds, not {timeout}")
    return timeout


def means_in_use(error: BaseException) -> bool:
    """Whether the error means that the lock is busy, locally or in the cluster."""
    return isinstance(error, LockTimeout) and not isinstance(error, Unavailable)


def describe(request: _native.Request) -> str:
    """The `repr` of a lock object, in the same format as `threading.Lock`'s."""
    state = "locked" if request._is_locked() else "unlocked"
    kind = type(request).__name__
    names = ", ".join(map(repr, request._names))
    return f"<{state} plumeria.{kind} object {names} at {id(request):#x}>"


class Blocking[H: _native.Held](_native.Request):
    """Base class for blocking locks, lock sets and semaphores.

    A signal handler can raise after any call, so every acquire path creates its `Held`
    objects first, and passes them to `_undo` on any exception. No handler runs between
    the end of a `try` and the `return`, or between an `except` and a native call.

    The native `_take` fills in such an empty object if it can do so without waiting,
    and otherwise returns None. `_begin` starts an acquire that can wait. Their `frame`
    argument identifies the `with` block, and is None for `acquire`.
    """

    __slots__ = ()
    # The guard class whose empty instances an acquire fills in.
    _guard_type: type[H]
    _kind = "lock"

    def _wait(
        self, locks: list[H], timeout: float | None, frame: FrameType | None
    ) -> list[H]:
        """Waits for the grant, then returns `locks` with its guards filled in."""
        client = self._client
        thread = threading.get_ident()
        client.prepare(self._kind == "lock")
        # The context managers below only matter with a listener or a running event
        # loop. Even as no-ops, they would slow down the common case.
        if client.delivery is None and asyncio._get_running_loop() is None:
            wait(self._begin(locks, timeout, thread, frame))
            return locks
        with client.waiting(self._names[0], self._kind), watching_loop(self):
            wait(self._begin(locks, timeout, thread, frame))
        return locks

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquires the lock. Returns False if it is still busy at the timeout.

        Args:
            blocking: If False, waits only for the cluster's response.
            timeout: Maximum wait in seconds, or -1 for no limit. Default: this object's
                timeout.

        Raises:
            Unavailable: No primary responded, so the lock may be free. If the timeout
                expired, the exception is also a `LockTimeout`.
        """
        timeout = timeout_of(self, blocking, timeout)
        locks = [self._guard_type()]
        try:
            if self._take(locks[0], threading.get_ident(), None) is None:
                locks += [self._guard_type() for _ in self._names[1:]]
                self._wait(locks, timeout, None)
            if (handled := sys.exception()) is not None:
                note_acquire_in_handler(self, handled)
            return True
        except BaseException as error:
            self._undo(locks)
            if means_in_use(error):
                return False
            raise

    def release(self) -> None:
        """Releases the lock.

        If this thread does not hold it, the call releases another thread's `acquire`.

        Raises:
            LockLost: The lock had already become invalid. It still counts as released.
                During a cancellation or `KeyboardInterrupt`, the loss is only logged.
            NotHeld: The lock is not held, or only by another thread's `with` block.
        """
        try:
            self._release(threading.get_ident())
        except LockLost as loss:
            report_loss(self, loss)

    def locked(self) -> bool:
        """Whether any thread in this process holds the lock through this object.

        A suspended lock counts as held, so this is no substitute for `Held.valid`.
        """
        return self._is_locked()

    __exit__ = _native.Request._exit

    def __enter__(self) -> object:
        raise NotImplementedError

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Decorates a function so that each call runs under the lock."""
        check_can_decorate(function)
        check_no_template(self, function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return has_finished(self, function, function(*args, **kwargs))

        return locked

    def __bool__(self) -> bool:
        return truth_of_lock(self)

    def __repr__(self) -> str:
        return describe(self)


class Lock(_native.LockRequest, Blocking[Held]):
    """A distributed lock, as returned by `Client.lock`. Threads can share it.

    Entering a `with` block returns a `Held` or raises `LockTimeout`. Leaving it raises
    `LockLost` if the lock was lost. You may leave the block on a different thread.

    The object acquires nothing until you enter it or call `acquire`, so it has no truth
    value. An exception such as `KeyboardInterrupt` takes precedence over `LockLost`. A
    decorated function must not return an unfinished future or task, because that work
    would continue after the release.

    If a Django transaction writes under an exclusive lock and outlives it, its commit
    raises `UnsafeTransaction` and rolls back. The transaction of a `TestCase` does not
    count, nor does one that you commit yourself after turning off autocommit. With
    Celery's `task_always_eager`, a task gets only a warning unless the client is
    strict.
    """

    __slots__ = ()
    _guard_type = Held

    def __enter__(self) -> Held:
        held = Held()
        try:
            return (
                self._take(held, threading.get_ident(), sys._getframe(1))
                or self._wait([held], self._timeout, sys._getframe(1))[0]
            )
        except BaseException:
            self._undo([held])
            raise

    @property
    def name(self) -> str:
        """Name of the lock."""
        return self._names[0]

    @property
    def held(self) -> Held | Any:
        """The guard for the current thread's acquisition.

        Falls back to this object's only guard, or None. Type checkers accept
        `lock.held.token` without a None check.
        """
        return self._held(threading.get_ident())


class RLock(_native.ReentrantRequest, Lock):
    """A reentrant lock, as returned by `Client.rlock`.

    The holding thread can re-enter it through any `RLock` with the same client and
    name, and only that thread can release it. A nested acquire raises `LockLost` if the
    lock was lost, or `Deadlock` if it would upgrade a shared lock. It inherits the
    outermost acquisition's `outage_grace`, and waits while the lock is suspended.

    After gevent or eventlet monkey patching, the owner is a greenlet. If the owner
    exits without releasing the lock, it remains held, and even a later thread or
    greenlet with the same ID must wait.

    Re-entering from another request or task on the same thread raises
    `InvalidArgument`. Code counts as nested if it has the holder's context variables or
    a later copy, as with `asyncio.run` or asgiref's `sync_to_async`. It is rejected if
    it has an older or empty context, as with two calls to `asyncio.to_thread`, or if it
    is another task and the holder's block is in a coroutine. If such code really is
    nested, pass `allow=["event-loop"]` to the inner lock. A later job in a pool that
    does not copy contexts looks like nested code, and is not rejected.
    """

    __slots__ = ()

    def _wait(
        self, locks: list[Held], timeout: float | None, frame: FrameType | None
    ) -> list[Held]:
        """Re-enters once the outer acquisition is confirmed, or acquires as usual."""
        thread = threading.get_ident()
        while (waiting := self._confirm_outer(thread)) is not None:
            if wait_at_most(waiting, timeout) is None:
                message = (
                    f"the lock '{self.name}' is suspended by an outage that outlasted "
                    "the timeout; call confirm() to wait for the cluster"
                )
                error = UnavailableTimeout(message)
                error.name = self.name
                raise error
            if (held := self._take(locks[0], thread, frame)) is not None:
                return [held]
        return super()._wait(locks, timeout, frame)


class Claim(_native.ClaimRequest, Lock):
    """A parked lock, as returned by `Client.claim`."""

    __slots__ = ()


class TicketLock(_native.TicketRequest, Lock):
    """A lock with a ticket, as returned by `Client.lock`."""

    __slots__ = ()


class LockSet(_native.SetRequest, Blocking[Held]):
    """Several locks that are acquired atomically, as returned by `Client.lock_all`.

    Entering a `with` block returns a `Held` for each name.
    """

    __slots__ = ()
    _guard_type = Held

    def __enter__(self) -> dict[str, Held]:
        locks = [Held() for _ in self._names]
        try:
            self._wait(locks, self._timeout, sys._getframe(1))
            return {held.name: held for held in locks}
        except BaseException:
            self._undo(locks)
            raise

    def confirm(self) -> None:
        """Like `Held.confirm`, for the set that this thread holds, or the only one."""
        wait_for_confirmation(self._confirm(threading.get_ident()))
