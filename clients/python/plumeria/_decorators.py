"""Decorators whose lock depends on the arguments of each call."""

import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from plumeria._async_locks import AsyncLock
from plumeria._functions import check_can_decorate, check_is_coroutine, has_finished
from plumeria._locks import Lock


class LockDecorator:
    """The decorator that `Client.lock` returns if the name is a function."""

    def __init__(
        self,
        name: Callable[..., str],
        lock: Callable[[str], Lock],
    ) -> None:
        self._name = name
        self._lock = lock

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        check_can_decorate(function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            lock = self._lock(_name_of(self._name, function, args, kwargs))
            with lock:
                return has_finished(lock, function, function(*args, **kwargs))

        return locked


class AsyncLockDecorator:
    """Like `LockDecorator`, but for coroutine functions."""

    def __init__(
        self,
        name: Callable[..., str],
        lock: Callable[[str], AsyncLock],
    ) -> None:
        self._name = name
        self._lock = lock

    def __call__[**P, R](
        self, function: Callable[P, Awaitable[R]]
    ) -> Callable[P, Coroutine[Any, Any, R]]:
        check_is_coroutine(function)

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            lock = self._lock(_name_of(self._name, function, args, kwargs))
            async with lock:
                return has_finished(lock, function, await function(*args, **kwargs))

        return locked


def by_name[R](
    kind: Callable[..., R], session: object, shared: bool, options: object
) -> Callable[[str], R]:
    """Returns a function that creates a lock of class `kind` from a name.

    Defining the closure in `Client.lock` itself would slow down every call to it.
    """
    return lambda name: kind(session, name, shared, options)


def _name_of(
    name: Callable[..., str],
    function: Callable[..., object],
    args: tuple[object, ...],
    kwargs: dict[str, object],
) -> str:
    result = name(*args, **kwargs)
    if not isinstance(result, str):
        raise TypeError(
            f"the lock's name for {function!r} must be a str, not {result!r}"
        )
    return result
