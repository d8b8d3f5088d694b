"""The steps of the SQL fence, without I/O. spec/fence.sql describes them.

Each generator yields statements and receives their results, so that blocking and
asynchronous drivers can share it.
"""

import contextlib
import functools
import re
from collections.abc import Generator, Iterable, Iterator, Mapping
from typing import Any, Literal, NamedTuple

from plumeria import _sql_statements as sql
from plumeria._mistakes import UnsafeTransaction as UnsafeTransaction
from plumeria._native import Held, Revocation
from plumeria.errors import InvalidArgument, LockLost, PlumeriaError, Unavailable

Dialect = Literal["postgresql", "mysql", "sqlite"]


class StaleToken(LockLost):
    """The lock is invalid, and the fence has already seen a later holder."""

    __module__ = "plumeria.sql"
    name: str
    token: int
    greatest: int


class TokenRegressed(PlumeriaError):
    """The fence has seen a higher token than a valid lock's. An operator must act."""

    __module__ = "plumeria.sql"
    name: str
    token: int
    greatest: int


class Suspended(Unavailable):
    """A lock was suspended before the `with` block started, so `fenced` starts over."""


class Result(NamedTuple):
    rows: list[tuple[Any, ...]]
    row_count: int


# Yields a statement with the values of its `:name` parameters. The yield returns the
# result, or raises the driver's error.
type Steps[T] = Generator[tuple[str, Mapping[str, object]], Result, T]

# The slot number in a lock's row. A semaphore with the same name uses slots from 0 up.
_NO_SLOT = -1
# Maximum rows per statement. This fits the largest lock set, and limits how many
# statements a driver prepares.
_BATCH_MAX = 64
# MySQL error numbers.
_ACCESS_DENIED = 1142
_NO_SUCH_TABLE = 1146
_NO_SUCH_SAVEPOINT = 1305
_IN_TRANSACTION = 1568
# PostgreSQL's SQLSTATE for any statement that follows a failed one.
_IN_FAILED_TRANSACTION = "25P02"
_UNDEFINED_TABLE = "42P01"
# SQLSTATE for a statement that would change one row twice.
_CARDINALITY_VIOLATION = "21000"
# Serialization failures and deadlocks, in both databases.
_CONFLICTS = ("40001", "40P01", 1020, 1213)
# IF NOT EXISTS alone would require the CREATE privilege, and can fail when two workers
# race.
_CREATE_IF_ABSENT = f"""DO $$ BEGIN
    IF to_regclass('{{schema}}.plumeria_fences') IS NOT NULL THEN RETURN; END IF;
    {sql.POSTGRESQL_CREATE_IN_SCHEMA};
EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL;
END $$"""

ENCLOSED = (
    "the fenced transaction must be the outermost one, but a transaction is already "
    "open and could commit after the lock is released; "
)
ENDED = (
    "the transaction was committed or rolled back inside the `with` block, so later "
    "statements were not fenced and may have been committed; remove the commit or "
    "rollback, and do not ignore database errors (in MySQL, DDL statements also commit)"
)
ABORTED = (
    "a statement failed inside the fenced transaction, so nothing was committed; let "
    "the error propagate, or wrap the statement in a savepoint"
)
_OLD_SNAPSHOT = (
    "this transaction read data before the fence check, so its snapshot is missing "
    "changes made under the lock; roll back, and begin a new transaction with fenced()"
)
_MISSING_TABLE = (
    "the plumeria_fences table was not found; create it with "
    "plumeria.sql.create_table(), or in a migration"
)
_WRONG_TABLE = (
    "the plumeria_fences table must store names of up to 255 bytes, compare them byte "
    "by byte, have the primary key (name, slot), and use InnoDB in MySQL; match the "
    "definition in plumeria.sql.create_table()"
)


class Presentation(NamedTuple):
    """What one holder presents to the database."""

    held: Held | Revocation
    name: str
    slot: int
    token: int
    is_reader: bool

    def values(self, suffix: str = "") -> dict[str, object]:
        return {
            f"name{suffix}": self.name,
            f"slot{suffix}": self.slot,
            f"token{suffix}": self.token,
            f"written{suffix}": 0 if self.is_reader else self.token,
        }


class Passage(NamedTuple):
    """What the database reported about a transaction that passed the fence."""

    # The transaction's id, in PostgreSQL.
    tag: str | None = None
    # The connection's autocommit setting, in MySQL.
    autocommit: bool = False


def presentations_of(locks: Iterable[Held | Revocation]) -> list[Presentation]:
    """Rejects lost locks, and sorts the rest to avoid deadlocks in the database."""
    return sorted(map(_presentation, locks), key=lambda it: (it.name, it.slot))


def _presentation(held: Held | Revocation) -> Presentation:
    if not hasattr(held, "token"):
        raise TypeError(
            "held must be the value from `with client.lock(...) as held`, or "
            f"`*held.values()` for a lock set, not {type(held).__name__}"
        )
    # Read the token first, because one that is read after the release may not be
    # unique.
    token = held.token
    slot = getattr(held, "slot", _NO_SLOT)
    if not isinstance(held, Revocation):
        # `fenced` waits for a suspended lock, and `present` checks it again.
        with contextlib.suppress(Suspended):
            _check(held)
    if token == 0:
        raise _lost(
            held,
            "was released before its fencing token was read; call fenced() "
            "before you release the lock",
        )
    return Presentation(held, held.name, slot, token, slot == _NO_SLOT and held.shared)


def with_grace(presentations: list[Presentation]) -> list[Held]:
    """The locks that must be confirmed before the transaction begins."""
    locks = [presentation.held for presentation in presentations]
    return [held for held in locks if isinstance(held, Held) and held._has_grace]


def _check(held: Held) -> None:
    """Raises unless the lock is valid.

    Once the application has seen a suspension, it must confirm the acquisition (C14).
    This check does not trigger that rule.
    """
    if not (isinstance(held, Held) and held._has_grace):
        held.check()
        return
    try:
        held._check_step()
    except Unavailable as error:
        suspended = Suspended(*error.args)
        suspended.name = held.name
        raise suspended from None


def _lost(held: Held | Revocation, reason: str) -> LockLost:
    error = LockLost(f'the lock "{held.name}" {reason}')
    error.name = held.name
    return error


def present(dialect: Dialect, presentations: list[Presentation]) -> Steps[Passage]:
    """Locks and updates the fence rows. Raises unless all locks pass and are valid."""
    try:
        if dialect == "mysql":
            passage = yield from _present_in_mysql(presentations)
        elif dialect == "sqlite":
            passage = yield from _present_in_sqlite(presentations)
        else:
            passage = yield from _present_in_postgresql(presentations)
    except Exception as error:
        is_missing = _has_code(error, _UNDEFINED_TABLE, _NO_SUCH_TABLE)
        if error.args and (is_missing or "no such table" in str(error)):
            # Keep the error's class, because applications may catch it.
            error.args = (
                *error.args[:-1],
                f"{_MISSING_TABLE} (cause: {error.args[-1]})",
            )
        raise
    # A later holder may have read in a transaction whose rollback removed its token.
    for presentation in presentations:
        if not isinstance(presentation.held, Revocation):
            _check(presentation.held)
        elif presentation.held.valid_for <= 0:
            raise _lost(
                presentation.held,
                "was lost before its revoke hook finished; discard your in-memory "
                "data, which may be stale",
            )
    return passage


def _present_in_postgresql(presentations: list[Presentation]) -> Steps[Passage]:
    """PostgreSQL itself rejects the upsert if the snapshot is too old."""
    for batch in _batches(presentations):
        values: dict[str, object] = {}
        for index, presentation in enumerate(batch):
            values |= presentation.values(str(index))
        try:
            found = yield _raise_statement(len(batch)), values
        except Exception as error:
            if _has_code(error, _CARDINALITY_VIOLATION):
                raise UnsafeTransaction(_WRONG_TABLE) from error
            raise
        if len(found.rows) != len(batch):
            raise UnsafeTransaction(_WRONG_TABLE)
        for presentation, row in zip(batch, found.rows, strict=True):
            _, seen, written, tag = _own_row([row], presentation)
            _check_tokens(presentation, seen, written)
    return Passage(tag)


def _batches(presentations: list[Presentation]) -> Iterator[list[Presentation]]:
    """Splits the sorted presentations so that no statement changes a row twice."""
    batch = presentations[:1]
    for presentation in presentations[1:]:
        last = batch[-1]
        shares_row = (presentation.name, presentation.slot) == (last.name, last.slot)
        if shares_row or len(batch) == _BATCH_MAX:
            yield batch
            batch = []
        batch.append(presentation)
    yield batch


@functools.cache
def _raise_statement(count: int) -> str:
    rows = (f"(:name{i}, :slot{i}, :token{i}, :written{i})" for i in range(count))
    one_row = "(:name, :slot, :token, :written)"
    return sql.POSTGRESQL_RAISE.replace(one_row, ", ".join(rows))


def _present_in_sqlite(presentations: list[Presentation]) -> Steps[Passage]:
    """SQLite itself rejects the upsert if the snapshot is too old."""
    for presentation in presentations:
        yield sql.SQLITE_RAISE, presentation.values()
        found = yield sql.SQLITE_READ, presentation.values()
        _, seen, written = _own_row(found.rows, presentation)
        _check_tokens(presentation, seen, written)
    return Passage()


def _present_in_mysql(presentations: list[Presentation]) -> Steps[Passage]:
    """MySQL and MariaDB write to the newest row, but may read from a snapshot.

    Each fenced transaction increments `uses`, so the snapshot includes all earlier
    fenced transactions if and only if it shows the same `uses` as the newest row.
    """
    # Pass bytes, which do not depend on the connection's character set.
    rows = [(it, it.values() | {"name": it.name.encode()}) for it in presentations]
    # The first SELECT takes the snapshot, so all rows must be locked before it.
    for _, values in rows:
        yield sql.MYSQL_LOCK, values
    for presentation, values in rows:
        found = yield sql.MYSQL_READ, values
        if not found.rows:
            # Either the snapshot is older than the row, or the table is wrong. A
            # locking read ignores the snapshot, so it misses only in the second case.
            newest = yield f"{sql.MYSQL_READ} FOR UPDATE", values
            _own_row(newest.rows, presentation)
            raise UnsafeTransaction(_OLD_SNAPSHOT)
        _, seen, written, uses, autocommit, is_innodb = _own_row(
            found.rows, presentation
        )
        if not is_innodb:
            raise UnsafeTransaction(_WRONG_TABLE)
        _check_tokens(presentation, seen, written)
        updated = yield sql.MYSQL_RAISE, values | {"uses": uses}
        if updated.row_count != 1:
            raise UnsafeTransaction(_OLD_SNAPSHOT)
    return Passage(autocommit=bool(autocommit))


def _own_row(
    rows: list[tuple[Any, ...]], presentation: Presentation
) -> tuple[Any, ...]:
    """Returns the only row. It must start with the name, or two locks share a fence."""
    name = presentation.name
    if [row[0] for row in rows] not in ([name], [name.encode()]):
        raise UnsafeTransaction(_WRONG_TABLE)
    return rows[0]


def _check_tokens(presentation: Presentation, seen: int, written: int) -> None:
    """Raises if a conflicting holder with a higher token has passed the fence."""
    held = presentation.held
    name = presentation.name
    token = presentation.token
    greatest = written if presentation.is_reader else seen
    # Only fake locks have the `_passes_each_fence` attribute.
    if greatest <= token or getattr(held, "_passes_each_fence", False):
        return
    # If the lock is valid now, it was also valid when the fence rejected it. The
    # application sees the result of this check, so a suspended lock is then reported as
    # lost.
    is_valid = held.valid_for > 0 if isinstance(held, Revocation) else held.valid
    start = f'lock "{name}": the fence has token {greatest}'
    error: StaleToken | TokenRegressed
    if is_valid and hasattr(held, "_passes_each_fence"):
        error = TokenRegressed(
            f"{start} from an earlier transaction, but this fake lock has token "
            f"{token}; create the fake lock without a token, or with a higher one"
        )
    elif is_valid:
        error = TokenRegressed(
            f'lock "{name}": the database has already seen token {greatest}, but this '
            f"lock is valid and has the lower token {token}. If the lock cluster "
            'has lost its data, restore it with "lock-server restore --token-floor N", '
            "where N is the highest value of plumeria_fences.seen. Otherwise, check "
            "whether two clusters share that table, or someone has just run "
            '"lockctl force-release --now"'
        )
    else:
        error = StaleToken(
            f'lock "{name}": the transaction was rejected because the lock has a newer '
            f"holder (the fence has token {greatest}, and this holder has token "
            f"{token})"
        )
    error.name = name
    error.token = token
    error.greatest = greatest
    raise error


def set_tag(dialect: Dialect) -> Steps[None]:
    """Tags the transaction. In PostgreSQL, its id is the tag."""
    if dialect != "postgresql":
        yield sql.SAVEPOINT_MARK, {}


def has_tag(dialect: Dialect, passage: Passage) -> Steps[bool]:
    """Whether the tagged transaction is still open. Raises if it cannot commit."""
    if dialect == "postgresql":
        with explaining_abort():
            found = yield sql.POSTGRESQL_CHECK, {}
        return found.rows == [(passage.tag,)]
    try:
        yield sql.SAVEPOINT_CHECK, {}
    except Exception as error:
        if _has_code(error, _NO_SUCH_SAVEPOINT) or "no such savepoint" in str(error):
            return False
        raise
    return True


@contextlib.contextmanager
def explaining_abort() -> Iterator[None]:
    """Explains PostgreSQL's error for a statement that follows a failed one."""
    try:
        yield
    except Exception as error:
        if _has_code(error, _IN_FAILED_TRANSACTION):
            raise UnsafeTransaction(ABORTED) from error
        raise


def is_open_in_mysql() -> Steps[bool]:
    """Whether a transaction is open, which MySQL's drivers cannot report."""
    try:
        yield sql.MYSQL_OUTERMOST, {}
    except Exception as error:
        if _has_code(error, _IN_TRANSACTION):
            return True
        raise
    return False


def create(dialect: Dialect, schema: str | None) -> Steps[None]:
    """Creates the table, unless one is already visible to the connection."""
    if schema is not None:
        if dialect != "postgresql":
            raise InvalidArgument(f"schema= requires PostgreSQL, not {dialect}")
        # Drivers would read other characters, such as % and :, as placeholders.
        if not re.fullmatch(r"[\w-]+", schema):
            raise InvalidArgument(
                f"schema= must contain only letters, digits, _ and -, not {schema!r}"
            )
        yield _CREATE_IF_ABSENT.format(schema=f'"{schema}"'), {}
    elif dialect == "postgresql":
        yield sql.POSTGRESQL_CREATE, {}
    elif dialect == "sqlite":
        yield sql.SQLITE_CREATE, {}
    else:
        try:
            yield sql.MYSQL_CREATE, {}
        except Exception as error:
            if not _has_code(error, _ACCESS_DENIED):
                raise
            # Without the privilege, CREATE fails even if the table exists.
            found = yield sql.MYSQL_FIND, {}
            if found.rows == [(0,)]:
                raise


def is_conflict(error: BaseException) -> bool:
    """Whether the transaction failed only because of a concurrent one."""
    return _has_code(error, *_CONFLICTS)


def _has_code(error: BaseException, *codes: int | str) -> bool:
    """Frameworks wrap the driver's error, as either the cause or an argument."""
    states = (getattr(error, name, None) for name in ("sqlstate", "pgcode"))
    if any(own in codes for own in (*error.args[:1], *states)):
        return True
    return any(
        isinstance(inner, BaseException) and _has_code(inner, *codes)
        for inner in (error.__cause__, *error.args[:1])
    )
