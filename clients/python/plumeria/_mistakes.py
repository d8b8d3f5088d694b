"""Detects locking code that looks right, but protects nothing or can hang.

A mistake that the library detects reliably is an error. If a check depends on timing or
garbage collection, or often applies to correct code, it only logs a warning.
"""

import asyncio
import contextlib
import inspect
import logging
import re
import sys
import time
from annotationlib import Format
from collections.abc import Callable, Collection, Iterator
from typing import Any, Literal, NamedTuple

from plumeria import _native
from plumeria.errors import InvalidArgument, LockLost, PlumeriaError

_Name = Literal[
    "no-table",
    "release-before-commit",
    "event-loop",
    "literal-name",
    "unfinished-work",
    "truth-value",
]
# The type of an acquisition's `allow` argument.
Allow = Collection[_Name] | None


class Kind(NamedTuple):
    """A check that an acquisition can disable."""

    name: str
    bit: int


NO_TABLE = Kind("no-table", 1)
BEFORE_COMMIT = Kind("release-before-commit", 2)
_EVENT_LOOP = Kind("event-loop", 4)
_LITERAL_NAME = Kind("literal-name", 8)
UNFINISHED_WORK = Kind("unfinished-work", 16)
TRUTH_VALUE = Kind("truth-value", 32)
_BITS = dict(
    [NO_TABLE, BEFORE_COMMIT, _EVENT_LOOP, _LITERAL_NAME, UNFINISHED_WORK, TRUTH_VALUE]
)

_BLOCKED_LOOP = (
    "a blocking Client call stalled the event loop for {}; use AsyncClient and "
    "`async with`"
)
_SHARED_THREAD = (
    "another request or task holds this rlock on the same thread, so the lock cannot "
    "keep them apart; use lock() instead of rlock() in a FastAPI dependency and "
    "wherever requests share a thread, or use AsyncClient and `async with` on an "
    "event loop"
)
_JOB_IN_ATOMIC = (
    "the job would start inside a Django transaction, so it would count as done before "
    "the commit; move atomic() inside the job, and with ATOMIC_REQUESTS also decorate "
    "the view with @transaction.non_atomic_requests"
)
_TESTED_LOCK = (
    "a lock object has no truth value, and testing it acquires nothing; use `with "
    "lock:` or `if lock.acquire(blocking=False):` to acquire it, or `lock is not None` "
    "to test whether there is one"
)
_LITERAL_NAME_MESSAGE = (
    "placeholders in a lock name are not expanded, so all calls would share one lock; "
    "for one lock per {}, pass a function that builds the name from the arguments"
)

# Shortest event loop stall to report, in seconds. Connecting takes less than this.
_BLOCKED_LOOP_MIN_S = 0.5
# Minimum interval between warnings of the same kind about one lock, in seconds.
_REPORT_INTERVAL_S = 60
# Maximum number of warnings that the process remembers.
_WARNED_MAX = 1000

# An exception attribute that lists the locks acquired while handling the exception.
_ACQUIRED_LATER = "_plumeria_acquired_later"

_UNWATCHED = contextlib.nullcontext()
# The earliest time for the next warning, keyed by kind and lock name.
_warned: dict[tuple[Kind, str], float] = {}


class UnsafeTransaction(PlumeriaError):
    """A lock or fence cannot protect this transaction. The message explains the fix."""

    __module__ = "plumeria.sql"


def bits_of(names: Collection[str]) -> int:
    """Converts the `allow` argument to a bit mask. Called by the native module."""
    if isinstance(names, str) or not isinstance(names, Collection):
        raise InvalidArgument('allow must be a list of names, such as ["no-table"]')
    if not all(isinstance(name, str) and name in _BITS for name in names):
        raise InvalidArgument(f"allow accepts only {', '.join(_BITS)}")
    return sum(_BITS[name] for name in set(names))


def names_of(bits: int) -> list[str]:
    """The inverse of `bits_of`."""
    return [name for name, bit in _BITS.items() if bits & bit]


def _describe(kind: Kind, problem: str, name: str) -> str:
    remedy = f'If that is intended, pass allow=["{kind.name}"] where you take the lock'
    return f"'{name}': {problem}. {remedy}"


def _error(
    error_class: type[PlumeriaError], kind: Kind, problem: str, name: str
) -> PlumeriaError:
    error = error_class(_describe(kind, problem, name))
    error.name = name
    return error


def _warn(kind: Kind, problem: str, name: str) -> None:
    if (now := time.monotonic()) < _warned.get((kind, name), now):
        return
    if len(_warned) >= _WARNED_MAX:
        _warned.clear()
    _warned[kind, name] = now + _REPORT_INTERVAL_S
    logging.getLogger("plumeria").warning("%s", _describe(kind, problem, name))


def report_transaction(kind: Kind, problem: str, name: str, is_error: bool) -> None:
    """Reports a transaction that its lock does not protect."""
    if is_error:
        raise _error(UnsafeTransaction, kind, problem, name)
    _warn(kind, problem, name)


def watching_loop(request: _native.Request) -> contextlib.AbstractContextManager[None]:
    """Wraps a blocking wait, and warns if it stalls an event loop."""
    if asyncio._get_running_loop() is None or request._allowed & _EVENT_LOOP.bit:
        return _UNWATCHED
    return _warn_if_loop_stalls(request._names[0])


@contextlib.contextmanager
def _warn_if_loop_stalls(name: str) -> Iterator[None]:
    began = time.monotonic()
    try:
        yield
    finally:
        if (seconds := time.monotonic() - began) >= _BLOCKED_LOOP_MIN_S:
            _warn(_EVENT_LOOP, _BLOCKED_LOOP.format(_native.readable(seconds)), name)


def reject_shared_thread(request: _native.Request) -> None:
    """Called by the native module before unrelated code re-enters an rlock."""
    if not request._allowed & _EVENT_LOOP.bit:
        raise _error(InvalidArgument, _EVENT_LOOP, _SHARED_THREAD, request._names[0])


def truth_of_lock(request: _native.Request) -> bool:
    """`if client.lock(name):` looks like a try-acquire, but would run unlocked.

    Libraries such as Dask use the same test to see whether they were given a lock.
    """
    if not request._allowed & TRUTH_VALUE.bit:
        raise TypeError(_describe(TRUTH_VALUE, _TESTED_LOCK, request._names[0]))
    return True


def check_no_template(
    request: _native.Request, function: Callable[..., object]
) -> None:
    """Rejects a name that contains a parameter of the decorated function in braces."""
    if request._allowed & _LITERAL_NAME.bit:
        return
    for name in request._names:
        for field in re.findall(r"\{(\w+)", name):
            if _has_parameter(function, field):
                problem = _LITERAL_NAME_MESSAGE.format(field)
                raise _error(InvalidArgument, _LITERAL_NAME, problem, name)


def _has_parameter(function: Callable[..., object], name: str) -> bool:
    try:
        # An annotation can use a name that only type checkers import.
        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    except TypeError, ValueError:
        # Some built-in functions have no signature.
        return False
    return name in signature.parameters


def check_job_outside_atomic(request: _native.Request) -> None:
    """Rejects a job that would count as done before Django's transaction commits."""
    db = sys.modules.get("django.db")
    if db is None or request._allowed & BEFORE_COMMIT.bit:
        return
    try:
        is_inside = any(map(is_in_atomic, db.connections.all(initialized_only=True)))
    except Exception:
        # Django's settings may be missing, as are these attributes before version 4.1.
        return
    if is_inside:
        is_error = request._client.is_strict or not is_in_eager_task()
        report_transaction(BEFORE_COMMIT, _JOB_IN_ATOMIC, request._names[0], is_error)


def is_in_eager_task() -> bool:
    """Whether Celery's test mode is running a task inside the code that sent it.

    The transaction may then be the sender's, which a real worker would not share.
    """
    task = getattr(sys.modules.get("celery"), "current_task", None)
    return bool(task and task.request.is_eager and task.app.conf.task_always_eager)


def is_in_atomic(connection: Any) -> bool:
    """Whether a Django connection is in `atomic()`. A `TestCase` does not count."""
    return not all(block._from_testcase for block in connection.atomic_blocks)


def note_acquire_in_handler(request: _native.Request, error: BaseException) -> None:
    """Marks the exceptions that were already being handled, for `report_loss`.

    The mark is on the exception, because threads can share the lock object.
    """
    seen: set[int] = set()
    outer: BaseException | None = error
    while outer is not None and id(outer) not in seen:
        seen.add(id(outer))
        if not isinstance(outer, Exception):
            vars(outer).setdefault(_ACQUIRED_LATER, set()).add(request._names[0])
        outer = outer.__context__


def report_loss(request: _native.Request, loss: LockLost) -> None:
    """Raises a loss found on release, or just logs it if that would hide an interrupt.

    As at the end of a `with` block, an interrupt is anything other than an `Exception`,
    such as a cancellation. It only counts if it was raised after the acquire.
    """
    interrupt = loss.__context__
    if interrupt is None or isinstance(interrupt, Exception):
        raise loss
    if request._names[0] in vars(interrupt).get(_ACQUIRED_LATER, ()):
        raise loss
    logging.getLogger("plumeria").warning("%s", loss)
