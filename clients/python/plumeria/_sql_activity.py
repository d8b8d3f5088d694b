"""Finds a fenced block that has not used its transaction. See spec/fence.sql."""

import itertools

from plumeria import _sql_statements as sql
from plumeria._mistakes import NO_TABLE, report_transaction
from plumeria._native import Revocation
from plumeria._sql_fence import Claim, Dialect, Steps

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

    # MySQL also counts the check of the mark and the second query of the activity.
    own_statements = 2 if dialect == "mysql" else 0
    activity = yield from _activity(dialect)
    return activity + own_statements


def after_block(dialect: Dialect, claims: list[Claim], idle: int | None) -> Steps[None]:
    """Reports a block that has done nothing. `idle` is from `before_block`."""
    if idle is not None and idle == (yield from _activity(dialect)):
        report_transaction(NO_TABLE, _UNUSED, claims[0].name, _is_strict(claims))


def _allows_it(claim: Claim) -> bool:
    # A revoke hook often has nothing to write, and cannot declare that.
    is_hook = isinstance(claim.held, Revocation)
    return is_hook or bool(getattr(claim.held, "_allowed", 0) & NO_TABLE.bit)


def _is_strict(claims: list[Claim]) -> bool:
    return any(getattr(claim.held, "_is_strict", False) for claim in claims)


def _activity(dialect: Dialect) -> Steps[int]:
    statement = sql.MYSQL_ACTIVITY if dialect == "mysql" else sql.POSTGRESQL_ACTIVITY
    found = yield statement, {}
    # A proxy can hide the counter.
    return int(found.rows[0][-1]) if found.rows else 0
