"""Checks that the body of a program's function runs while the lock is held."""

import asyncio
import concurrent.futures
import inspect
import types
from collections.abc import Callable, Coroutine

from plumeria import _native
from plumeria._mistakes import UNFINISHED_WORK

_UNPROTECTED = (
    "{!r} returns before its body runs, so the lock would not protect it; "
    "use AsyncClient for a coroutine, or consume a generator inside a with block "
    "(for streaming responses, see docs/clients/python.md#stream-an-answer)"
)
_UNFINISHED = (
    "{!r} returned a future or task that is not done, so its work would continue after "
    "the release; wait for it before you return, or, if that work needs no lock, pass "
    'allow=["unfinished-work"] where you take the lock'
)
_LAZY = (types.CoroutineType, types.GeneratorType, types.AsyncGeneratorType)
_TASK_QUEUES = {"celery", "dramatiq"}
_FUTURES = (concurrent.futures.Future, asyncio.Future)


def check_runs_at_once(function: Callable[..., object]) -> None:
    """Refuses a function whose body is known to run after its call has returned."""
    if (
        inspect.iscoroutinefunction(function)
        or inspect.isgeneratorfunction(function)
        or inspect.isasyncgenfunction(function)
    ):
        raise TypeError(_UNPROTECTED.format(function))


def check_can_decorate(function: Callable[..., object]) -> None:
    """Also refuses a registered task, which its workers would call without the lock."""
    # The type of Celery's proxy is enough; isinstance() would finalize its application.
    packages = {kind.__module__.partition(".")[0] for kind in type(function).__mro__}
    if packages & _TASK_QUEUES:
        raise TypeError(
            "workers would run this task without the lock; "
            "put the lock's decorator below the task's decorator"
        )
    check_runs_at_once(function)


def has_run[R](function: Callable[..., object], result: R) -> R:
    """Returns the result of a call, unless it is a body that has yet to run.

    A wrapper or a lambda hides the kind of a function until it is called.
    """
    if isinstance(result, _LAZY):
        # A generator expression is a value that a function has computed.
        if result.__name__ == "<genexpr>":
            return result
        if isinstance(result, Coroutine):
            # This avoids a second report, the warning that it was never awaited.
            result.close()
        raise TypeError(_UNPROTECTED.format(function))
    return result


def has_finished[R](
    lock: _native.Request, function: Callable[..., object], result: R
) -> R:
    """Like `has_run`, but for a critical section, whose work must also have ended."""
    is_unfinished = isinstance(result, _FUTURES) and not result.done()
    if is_unfinished and not lock._allowed & UNFINISHED_WORK.bit:
        raise TypeError(_UNFINISHED.format(function))
    return has_run(function, result)


def check_is_coroutine(function: Callable[..., object]) -> None:
    """Refuses a function that an asynchronous decorator cannot await."""
    if not any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function)))):
        check_runs_at_once(function)
        raise TypeError(
            f"{function!r} is not a coroutine function; use Client instead of "
            "AsyncClient"
        )
