"""Finds a fenced block that has not used its transaction. See spec/fence.sql."""

import itertools

from plumeria import _sql_statements as sql
from plumeria._mistakes import NO_TABLE, UnsafeTransaction, report_transaction
from plumeria._native import Revocation
from plumeria._sql_fence import (
    ENDED,
    Claim,
    Dialect,
    Passage,
    Steps,
    explaining_abort,
    has_mark,
)

# Unless its client is strict, a block is examined only among the first ones of the
# process, and then once in each interval.
_FIRST, _INTERVAL = 100, 101
_UNUSED = (
    "the fenced transaction did not access any table, so the fence protected "
    "nothing; run your statements on the connection that you pass to fenced(). With "
    "`async with` or an Adapter, use the tx from `fenced(db, held) as tx` instead"
)

_numbers = itertools.count(1)


def before_block(dialect: Dialect, claims: list[Claim]) -> Steps[int | None]:
    """Returns the activity after a block that does nothing, if this one is examined."""
    if dialect == "sqlite" or any(map(_allows_it, claims)):
        return None
    number = next(_numbers)
    is_sampled = number <= _FIRST or number % _INTERVAL == 0
    if not (is_sampled or _is_strict(claims)):
        return None

    if dialect == "postgresql":
        return 0
    # MySQL also counts the check of the mark and the second query of the activity.
    return (yield from _mysql_activity()) + 2


def after_block(
    dialect: Dialect, passage: Passage, claims: list[Claim], idle: int | None
) -> Steps[None]:
    """Raises if the block has ended the transaction, and reports if it did nothing.

    `idle` is from `before_block`.
    """
    activity = None
    if idle is not None and dialect == "postgresql":
        with explaining_abort():
            found = yield sql.POSTGRESQL_EXAMINE, {}
        [(mark, activity)] = found.rows
        is_open = mark == passage.mark
    else:
        is_open = yield from has_mark(dialect, passage)
    if not is_open:
        raise UnsafeTransaction(ENDED)

    if idle is None:
        return
    if activity is None:
        activity = yield from _mysql_activity()
    if int(activity) == idle:
        report_transaction(NO_TABLE, _UNUSED, claims[0].name, _is_strict(claims))


def _allows_it(claim: Claim) -> bool:
    # A revoke hook often has nothing to write, and cannot declare that.
    is_hook = isinstance(claim.held, Revocation)
    return is_hook or bool(getattr(claim.held, "_allowed", 0) & NO_TABLE.bit)


def _is_strict(claims: list[Claim]) -> bool:
    return any(getattr(claim.held, "_is_strict", False) for claim in claims)


def _mysql_activity() -> Steps[int]:
    found = yield sql.MYSQL_ACTIVITY, {}
    # A proxy can hide the counter.
    return int(found.rows[0][-1]) if found.rows else 0
