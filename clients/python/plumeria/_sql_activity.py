"""Detects a fenced transaction that accessed no tables. See spec/fence.sql."""

import itertools

from plumeria import _sql_statements as sql
from plumeria._mistakes import NO_TABLE, UnsafeTransaction, report_transaction
from plumeria._native import Revocation
from plumeria._sql_fence import (
    ENDED,
    Dialect,
    Passage,
    Presentation,
    Steps,
    explaining_abort,
    has_tag,
)

# Unless the client is strict, only the process's first `_FIRST` fenced transactions are
# examined, and then one in every `_INTERVAL`.
_FIRST, _INTERVAL = 100, 101
_NO_TABLE_MESSAGE = (
    "the fenced transaction did not access any table, so the fence protected "
    "nothing; run your statements on the connection that you pass to fenced(). With "
    "`async with` or an Adapter, use the tx from `fenced(db, held) as tx` instead"
)

_transaction_numbers = itertools.count(1)


def before_body(
    dialect: Dialect, presentations: list[Presentation]
) -> Steps[int | None]:
    """Returns the activity count of an idle transaction, or None to skip the check."""
    if dialect == "sqlite" or any(map(_allows_unused_transaction, presentations)):
        return None
    number = next(_transaction_numbers)
    is_sampled = number <= _FIRST or number % _INTERVAL == 0
    if not (is_sampled or _is_strict(presentations)):
        return None

    if dialect == "postgresql":
        return 0
    # MySQL also counts the tag check and the second activity query.
    return (yield from _mysql_activity()) + 2


def after_body(
    dialect: Dialect,
    passage: Passage,
    presentations: list[Presentation],
    idle: int | None,
) -> Steps[None]:
    """Raises if the `with` block ended the transaction, and reports if it did nothing.

    `idle` is the value returned by `before_body`.
    """
    activity = None
    if idle is not None and dialect == "postgresql":
        with explaining_abort():
            found = yield sql.POSTGRESQL_EXAMINE, {}
        [(tag, activity)] = found.rows
        is_open = tag == passage.tag
    else:
        is_open = yield from has_tag(dialect, passage)
    if not is_open:
        raise UnsafeTransaction(ENDED)

    if idle is None:
        return
    if activity is None:
        activity = yield from _mysql_activity()
    if int(activity) == idle:
        report_transaction(
            NO_TABLE,
            _NO_TABLE_MESSAGE,
            presentations[0].name,
            _is_strict(presentations),
        )


def _allows_unused_transaction(presentation: Presentation) -> bool:
    # A revoke hook often has nothing to write, and has no way to declare that.
    is_hook = isinstance(presentation.held, Revocation)
    return is_hook or bool(getattr(presentation.held, "_allowed", 0) & NO_TABLE.bit)


def _is_strict(presentations: list[Presentation]) -> bool:
    return any(getattr(it.held, "_is_strict", False) for it in presentations)


def _mysql_activity() -> Steps[int]:
    found = yield sql.MYSQL_ACTIVITY, {}
    # A proxy can hide the counter.
    return int(found.rows[0][-1]) if found.rows else 0
