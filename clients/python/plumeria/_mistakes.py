"""Reports uses of a lock that look right, but protect nothing or can hang."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import sys
import time
from collections.abc import Collection, Iterator
from typing import Literal, NamedTuple

from plumeria import _native
from plumeria.errors import InvalidArgument, PlumeriaError

# The argument `allow` of a use.
Allow = Collection[Literal["no-table", "release-before-commit", "event-loop"]] | None


class Kind(NamedTuple):
    """A warning that a use can allow."""

    name: str
    bit: int


NO_TABLE = Kind("no-table", 1)
_BEFORE_COMMIT = Kind("release-before-commit", 2)
_EVENT_LOOP = Kind("event-loop", 4)
_BITS = dict([NO_TABLE, _BEFORE_COMMIT, _EVENT_LOOP])

_BLOCKED_LOOP = (
    "a blocking call of Client has stopped all tasks of an event loop for {:.1f} s; "
    "use AsyncClient and `async with`"
)
_RLOCK_OF_OTHER_TASK = (
    "two tasks of an event loop are inside this rlock, because it belongs to their "
    "thread; use AsyncClient and `async with`"
)
_RLOCK_OF_OTHER_CONTEXT = (
    "code without the holder's context variables, such as another request, is inside "
    "this rlock, because it runs on the holder's thread; use lock() instead of rlock() "
    "in a dependency of FastAPI, and wherever requests or tasks share a thread"
)
_IN_ATOMIC = (
    "the lock is taken inside a transaction of Django, so it is released before the "
    "commit, and the next holder can miss its writes; take the lock outside atomic(), "
    "and with ATOMIC_REQUESTS decorate the view with @transaction.non_atomic_requests"
)

# Shortest wait on an event loop that is reported, in s. A first connection is shorter.
_BLOCKED_LOOP_MIN_S = 0.5
# Shortest time between two reports of one kind about one lock, in s.
_REPORT_INTERVAL_S = 60
# Most warnings that the process remembers.
_WARNED_MAX = 1000

_UNWATCHED = contextlib.nullcontext()
# Time of the next warning, by problem and lock.
_warned: dict[tuple[str, str | None], float] = {}


class UnsafeTransaction(PlumeriaError):
    """A fence cannot protect this transaction. The message explains the fix."""

    __module__ = "plumeria.sql"


def bits_of(names: Collection[str]) -> int:
    """The native module calls this for the argument `allow`."""
    if isinstance(names, str) or not isinstance(names, Collection):
        raise InvalidArgument('allow takes a list of names, such as ["no-table"]')
    if not all(isinstance(name, str) and name in _BITS for name in names):
        raise InvalidArgument(f"allow takes only the names {', '.join(_BITS)}")
    return sum(_BITS[name] for name in set(names))


def names_of(bits: int) -> list[str]:
    """The inverse of `bits_of`."""
    return [name for name, bit in _BITS.items() if bits & bit]


def _is_due(problem: str, name: str | None, interval: float) -> bool:
    if (now := time.monotonic()) < _warned.get((problem, name), now):
        return False
    if len(_warned) >= _WARNED_MAX:
        _warned.clear()
    _warned[problem, name] = now + interval
    return True


def warn_once(problem: str, name: str | None = None) -> None:
    """Logs each problem once for each lock."""
    if _is_due(problem, name, math.inf):
        start = "" if name is None else f"'{name}': "
        logging.getLogger("plumeria").warning("%s%s", start, problem)


def report(kind: Kind, problem: str, name: str, is_strict: bool = False) -> None:
    """Reports a mistake that the use has not allowed."""
    remedy = f'If that is intended, pass allow=["{kind.name}"] where you take the lock'
    message = f"'{name}': {problem}. {remedy}"
    if is_strict:
        error = UnsafeTransaction(message)
        error.name = name
        raise error
    if _is_due(kind.name, name, _REPORT_INTERVAL_S):
        logging.getLogger("plumeria").warning("%s", message)


def watching_loop(request: _native.Request) -> contextlib.AbstractContextManager[None]:
    """Encloses a blocking wait, and reports it if it has stopped an event loop."""
    if asyncio._get_running_loop() is None or request._allowed & _EVENT_LOOP.bit:
        return _UNWATCHED
    return _timed(request._names[0])


@contextlib.contextmanager
def _timed(name: str) -> Iterator[None]:
    began = time.monotonic()
    try:
        yield
    finally:
        if (seconds := time.monotonic() - began) >= _BLOCKED_LOOP_MIN_S:
            report(_EVENT_LOOP, _BLOCKED_LOOP.format(seconds), name)


def report_rlock_of_other_task(request: _native.Request) -> None:
    """The native module calls this if a task enters the rlock of a suspended one."""
    if not request._allowed & _EVENT_LOOP.bit:
        report(_EVENT_LOOP, _RLOCK_OF_OTHER_TASK, request._names[0])


def report_rlock_of_other_context(request: _native.Request) -> None:
    """The native module calls this if a thread reenters from an unrelated context."""
    if not request._allowed & _EVENT_LOOP.bit:
        report(_EVENT_LOOP, _RLOCK_OF_OTHER_CONTEXT, request._names[0])


def check_block(request: _native.Request) -> None:
    """Examines the code around a block.

    After `acquire`, the program can release the lock in a callback of the commit.
    """
    if _is_in_atomic() and request._is_exclusive:
        if not request._allowed & _BEFORE_COMMIT.bit:
            is_strict = request._client.is_strict
            report(_BEFORE_COMMIT, _IN_ATOMIC, request._names[0], is_strict)


def _is_in_atomic() -> bool:
    """Whether Django has a transaction, other than that of a `TestCase`."""
    if (db := sys.modules.get("django.db")) is not None:
        # Django can lack its settings, or these attributes before version 4.1.
        with contextlib.suppress(Exception):
            return any(
                not block._from_testcase
                for connection in db.connections.all(initialized_only=True)
                for block in connection.atomic_blocks
            )
    return False
