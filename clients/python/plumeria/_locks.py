"""The lock objects of `Client`."""

from __future__ import annotations

import functools
import inspect
import threading
from collections.abc import Callable
from typing import Generic, ParamSpec, TypeVar

from plumeria import _native
from plumeria._waiting import wait, wait_at_most
from plumeria.errors import InvalidArgument, LockTimeout

P = ParamSpec("P")
R = TypeVar("R")
H = TypeVar("H", bound=_native.Held)


class Held(_native.Held):
    """The use of a lock by one thread, until it is released or lost."""

    __slots__ = ()

    def publish(self, value: str) -> None:
        """Shows a text of at most 1 KiB to watchers, until the lock is released.

        Raises:
            LockLost: The lock is invalid.
            Unavailable: No primary answered. The value may have been published.
        """
        wait(self._publish(value))

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is invalid. Returns False after `timeout` seconds."""
        return wait_at_most(self._lost(), timeout) is not None


def timeout_of(
    request: _native.Request, blocking: bool, timeout: float | None
) -> float | None:
    """Reads the arguments of `acquire` as `threading.Lock` does. 0 means a try."""
    if not blocking:
        if timeout not in (None, -1):
            raise InvalidArgument("a call that does not block cannot have a timeout")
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


def describe(request: _native.Request) -> str:
    """The `repr` of a lock object, in the form of `threading.Lock`."""
    state = "locked" if request._is_locked() else "unlocked"
    kind, names = type(request).__name__, ", ".join(map(repr, request._names))
    return f"<{state} plumeria.{kind} object {names} at {id(request):#x}>"


def check_runs_at_once(function: Callable[..., object]) -> None:
    """Refuses a function whose body would run after the release."""
    if (
        inspect.iscoroutinefunction(function)
        or inspect.isgeneratorfunction(function)
        or inspect.isasyncgenfunction(function)
    ):
        raise TypeError(
            f"{function!r} returns before its body runs, so the lock would not "
            "protect it; use a with block inside it, or AsyncClient"
        )


class Blocking(_native.Request, Generic[H]):
    """What locks, sets and semaphores for threads have in common."""

    __slots__ = ()
    _empty: type[H]

    def _wait(self, timeout: float | None, is_block: bool) -> list[H]:
        self._client.prepare()
        owner = threading.get_ident()
        locks = [self._empty() for _ in self._names]
        self._record(wait(self._begin(timeout, owner)), locks, owner, is_block)
        return locks

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquires the lock. Returns False if it was in use until the timeout.

        Args:
            blocking: With False, waits only for the cluster's answer.
            timeout: Longest wait in seconds, or -1 for no limit. Default: the timeout
                of this object.

        Raises:
            Unavailable: The client could not connect, or no primary answered a call
                that does not block.
        """
        timeout = timeout_of(self, blocking, timeout)
        try:
            if self._take(self._empty(), threading.get_ident(), False) is None:
                self._wait(timeout, False)
        except LockTimeout:
            return False
        return True

    def release(self) -> None:
        """Frees the lock for the next user.

        Raises:
            LockLost: The lock had become invalid. It counts as released.
            NotHeld: The lock is not held.
        """
        self._give(threading.get_ident(), None)

    def locked(self) -> bool:
        """Whether a thread of this process holds the lock through this object."""
        return self._is_locked()

    __exit__ = _native.Request._exit

    def __enter__(self) -> object:
        raise NotImplementedError

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Decorates a function, so that each call holds the lock."""
        check_runs_at_once(function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return function(*args, **kwargs)

        return locked

    def __repr__(self) -> str:
        return describe(self)


class Lock(Blocking[Held]):
    """A lock of the cluster, from `Client.lock`. Threads can share this object.

    Entering a `with` block returns a `Held`, or raises `LockTimeout`. Leaving it raises
    `LockLost` if the lock was lost. Any thread may release it.
    """

    __slots__ = ()
    _empty = Held

    def __enter__(self) -> Held:
        held = self._take(Held(), threading.get_ident(), True)
        return held or self._wait(self._timeout, True)[0]

    @property
    def name(self) -> str:
        """Name of the lock."""
        return self._names[0]

    @property
    def held(self) -> Held | None:
        """The use that `release` would end, or None if the lock is not held."""
        held: Held | None = self._held(threading.get_ident())
        return held


class RLock(Lock):
    """A lock that its thread can acquire again, from `Client.rlock`.

    The thread may use any `RLock` of the same client and name for that. Only this
    thread can release the lock. A nested acquire raises `LockLost` if the lock was
    lost, and `Deadlock` if it is exclusive inside a shared one.
    """

    __slots__ = ()


class LockSet(Blocking[Held]):
    """Several locks that are acquired in one step, from `Client.lock_all`.

    Entering a `with` block returns the `Held` of each name. A set cannot be tried
    without waiting.
    """

    __slots__ = ()
    _empty = Held

    def __enter__(self) -> dict[str, Held]:
        return {held.name: held for held in self._wait(self._timeout, True)}
