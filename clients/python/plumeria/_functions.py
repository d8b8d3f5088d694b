"""Checks that the body of an application function runs while the lock is held."""

import asyncio
import concurrent.futures
import contextlib
import functools
import inspect
import types
from collections.abc import Callable, Coroutine, Iterator

from plumeria import _native
from plumeria._mistakes import UNFINISHED_WORK

_UNPROTECTED = (
    "{!r} returns before its body runs, so the lock would not protect it; "
    "use AsyncClient for a coroutine, or consume a generator inside a with block "
    "(for streaming responses, see docs/clients/python.md#stream-an-answer)"
)
_CONTEXT_MANAGER = (
    "{!r} is a context manager, so its body would run after the release; acquire the "
    "lock in a with block inside the function, around its yield"
)
_UNFINISHED = (
    "{!r} returned a future or task that is not done, so its work would continue after "
    "the release; wait for it before you return, or, if that work needs no lock, pass "
    'allow=["unfinished-work"] where you take the lock'
)
_LAZY = (types.CoroutineType, types.GeneratorType, types.AsyncGeneratorType)
# The classes of registered tasks. Celery hides its tasks behind a proxy.
_TASKS = {
    "celery.app.task.Task",
    "celery.local.Proxy",
    "dramatiq.actor.Actor",
    "dramatiq.generic.GenericActor",
    "huey.api.TaskWrapper",
}
# Maximum number of wrappers to follow, since they can form a cycle.
_WRAPPERS_MAX = 100
_FUTURES = (concurrent.futures.Future, asyncio.Future)


def check_runs_at_once(function: Callable[..., object]) -> None:
    """Rejects a function whose body is known to run only after the call returns."""
    if (
        inspect.iscoroutinefunction(function)
        or inspect.isgeneratorfunction(function)
        or inspect.isasyncgenfunction(function)
    ):
        raise TypeError(_UNPROTECTED.format(function))


def check_can_decorate(function: Callable[..., object]) -> None:
    """Also rejects a registered task, which its workers would call without the lock."""
    _reject_task(function)
    # Only the outermost function counts, because a wrapper may consume a generator.
    check_runs_at_once(function)


def _reject_task(function: object) -> None:
    if any(map(_is_task, _layers(function))):
        raise TypeError(
            "workers would run this task without the lock; "
            "put the lock's decorator below the task's decorator"
        )


def _layers(function: object) -> Iterator[object]:
    """Yields a function, followed by the functions that it wraps."""
    for _ in range(_WRAPPERS_MAX):
        yield function
        if (function := getattr(function, "__wrapped__", None)) is None:
            return


def _is_task(function: object) -> bool:
    # Inspecting Celery's proxy in any way, even with isinstance(), would finalize its
    # application.
    classes = type(function).__mro__
    return any(f"{kind.__module__}.{kind.__name__}" in _TASKS for kind in classes)


def _is_own_context_manager(function: object, result: object) -> bool:
    """Whether `@contextmanager` has deferred the body of this particular function.

    A function that has already run may return some other context manager, such as
    `pool.connection()`.
    """
    if not issubclass(type(result), contextlib._GeneratorContextManagerBase):
        return False
    if isinstance(function, functools.partial):
        function = function.func
    body = getattr(result, "gen", None)
    code = getattr(body, "gi_code", None) or getattr(body, "ag_code", None)
    codes = (getattr(layer, "__code__", None) for layer in _layers(function))
    return code is not None and code in codes


def has_run[R](function: Callable[..., object], result: R) -> R:
    """Returns a call's result, or raises if the function's body has not run yet.

    A wrapper or a lambda hides what kind of function it is until it is called.
    """
    if isinstance(result, _LAZY):
        # A generator expression is an ordinary value that the function computed.
        if result.__name__ == "<genexpr>":
            return result
        if isinstance(result, Coroutine):
            # Avoid an additional "never awaited" warning.
            result.close()
        raise TypeError(_UNPROTECTED.format(function))
    if _is_own_context_manager(function, result):
        raise TypeError(_CONTEXT_MANAGER.format(function))
    return result


def has_finished[R](
    lock: _native.Request, function: Callable[..., object], result: R
) -> R:
    """Like `has_run`, but for a critical section, whose work must also be finished."""
    is_unfinished = isinstance(result, _FUTURES) and not result.done()
    if is_unfinished and not lock._allowed & UNFINISHED_WORK.bit:
        raise TypeError(_UNFINISHED.format(function))
    return has_run(function, result)


def check_is_coroutine(function: Callable[..., object]) -> None:
    """Rejects a function that an asynchronous decorator cannot await."""
    _reject_task(function)
    if not any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function)))):
        check_runs_at_once(function)
        raise TypeError(
            f"{function!r} is not a coroutine function; use Client instead of "
            "AsyncClient"
        )
