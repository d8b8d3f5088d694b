"""Reports uses of a lock that look right, but protect nothing or can hang."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
import time

from plumeria import _native
from plumeria.errors import PlumeriaError

_ON_LOOP = (
    "a blocking call of Client runs on an event loop, so all tasks stop while it "
    "waits, and an rlock does not exclude them; use AsyncClient and `async with`"
)
_IN_ATOMIC = (
    "the lock is taken inside a transaction of Django, so it is released before the "
    "commit, and the next holder can miss its writes; take the lock outside atomic(), "
    "and with ATOMIC_REQUESTS decorate the view with @transaction.non_atomic_requests"
)

# Shortest time between two reports of a problem, in s. A single report would let one
# harmless block hide all later ones.
_REPORT_INTERVAL_S = 60

_warned: set[str] = set()
_next_report: dict[str, float] = {}


class UnsafeTransaction(PlumeriaError):
    """A fence would not protect this transaction. The message names the remedy."""

    __module__ = "plumeria.sql"


def warn_once(problem: str, name: str | None = None) -> None:
    """Logs each problem once in a process."""
    if problem not in _warned:
        _warned.add(problem)
        start = "" if name is None else f"'{name}': "
        logging.getLogger("plumeria").warning("%s%s", start, problem)


def report(problem: str, name: str, is_strict: bool) -> None:
    """Reports a transaction that its lock does not protect."""
    if is_strict:
        error = UnsafeTransaction(f"'{name}': {problem}")
        error.name = name
        raise error
    if (now := time.monotonic()) >= _next_report.get(problem, now):
        _next_report[problem] = now + _REPORT_INTERVAL_S
        logging.getLogger("plumeria").warning("'%s': %s", name, problem)


def check_blocking_call(request: _native.Request, is_block: bool) -> None:
    """Examines the code around an acquire that may wait."""
    if asyncio._get_running_loop() is not None:
        warn_once(_ON_LOOP, request._names[0])
    # After `acquire`, the program can release the lock in a callback of the commit.
    if is_block and request._is_exclusive and _is_in_atomic():
        report(_IN_ATOMIC, request._names[0], request._client.is_strict)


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
