"""SQLAlchemy hooks for `_commit_order`."""

import asyncio
import importlib
import threading
import weakref
from typing import Any

from plumeria import _native
from plumeria._commit_statements import is_locking_read, parse, tables_read_by
from plumeria._commit_uses import (
    RELEASED_TEMPLATE,
    LockedAccess,
    Transaction,
    acquisitions_of_statement,
)

_REMEDY = "acquire the lock first, and run the transaction in `with fenced(db, held):`"
_USED_TABLE_MESSAGE = RELEASED_TEMPLATE.format("used a table") + _REMEDY
_OLD_SNAPSHOT = (
    "a transaction read and wrote under the lock, but its snapshot is older than the "
    "lock, so it can miss the previous holder's writes; " + _REMEDY
)
# Dialects in which, by default, the first read establishes the transaction's snapshot.
_MYSQL = ("mysql", "mariadb")
# Maximum number of statements to keep from before a transaction first uses a lock.
_BEFORE_LOCK_MAX = 16


def install() -> None:
    sqlalchemy = importlib.import_module("sqlalchemy")
    # Versions before 1.4 do not expose their transactions.
    if hasattr(sqlalchemy.engine.Connection, "get_transaction"):
        # These events cost much less than `before_cursor_execute`.
        for name in ("do_execute", "do_executemany", "do_execute_no_params"):
            sqlalchemy.event.listen(sqlalchemy.engine.Engine, name, _on_statement)


class _AlchemyTransaction(Transaction):
    """Sessions begin implicitly and defer their writes, so a read alone proves little.

    A read only counts if the transaction later writes to the same table.
    """

    def __init__(self, is_autocommit: bool, uses_snapshot: bool) -> None:
        super().__init__()
        self.is_autocommit = is_autocommit
        self._uses_snapshot = uses_snapshot
        # For each table, the acquisitions that covered its latest read under a lock.
        self._readers: dict[str, list[_native.Held]] = {}
        # The tick at which a read established MySQL's snapshot. Any task or
        # thread may have run that read, even one that does not see the locks.
        self._snapshot_at: int | None = None
        # For each table, an acquisition newer than the snapshot that has read from it.
        self._late_readers: dict[str, _native.Held] = {}
        self._stale_write: LockedAccess | None = None

    def read(self, sql: str, acquisitions: list[_native.Held], now: int) -> None:
        tables = tables_read_by(sql)
        if acquisitions:
            self._readers |= dict.fromkeys(tables, acquisitions)
        if not (self._uses_snapshot and tables) or is_locking_read(sql):
            return
        if self._snapshot_at is None:
            self._snapshot_at = now
        for held in acquisitions:
            if held._acquired_at >= self._snapshot_at and _is_holder(held):
                self._late_readers |= dict.fromkeys(tables, held)

    def write(self, table: str, acquisitions: list[_native.Held]) -> None:
        if (late := self._late_readers.get(table)) is not None:
            self._stale_write = LockedAccess(late, _OLD_SNAPSHOT)
        readers = self._readers.get(table, [])
        # A write under a new lock of its own does not depend on the readers' locks.
        has_new_lock = any(it not in readers for it in acquisitions)
        for held in acquisitions if has_new_lock else readers:
            self.accesses[LockedAccess(held, _USED_TABLE_MESSAGE)] = None

    def follow_sqlite(self, connection: Any) -> None:
        """The SQLite driver defers BEGIN, so releasing the first savepoint commits."""
        if self.accesses and connection.dialect.name == "sqlite":
            driver = connection.connection.driver_connection
            if not getattr(driver, "in_transaction", True):
                self.accesses.clear()

    def check(self) -> None:
        super().check()
        if self._stale_write is not None:
            self._stale_write.report()


# Keyed by SQLAlchemy's `RootTransaction`.
_transactions: weakref.WeakKeyDictionary[Any, _AlchemyTransaction] = (
    weakref.WeakKeyDictionary()
)
# The time and text of each statement that a MySQL transaction runs before it uses a
# lock. Most transactions never use one, so parsing these eagerly would slow down the
# whole application.
_before_lock: weakref.WeakKeyDictionary[Any, list[tuple[int, object]]] = (
    weakref.WeakKeyDictionary()
)


def _on_statement(_cursor: object, sql: object, *rest: Any) -> None:
    acquisitions = acquisitions_of_statement()
    if (context := rest[-1]) is None:
        return
    is_mysql = context.dialect.name in _MYSQL
    if not (acquisitions or is_mysql or _transactions):
        return
    connection = context.root_connection
    if (root := connection.get_transaction()) is None:
        return
    transaction = _transactions.get(root)
    if transaction is None and acquisitions:
        transaction = _transactions[root] = _begin(
            connection, _before_lock.pop(root, [])
        )

    if transaction is None:
        if (
            is_mysql
            and len(earlier := _before_lock.setdefault(root, [])) < _BEFORE_LOCK_MAX
        ):
            earlier.append((_native.next_tick(), sql))
    elif not transaction.is_autocommit:
        _follow(transaction, connection, sql, acquisitions)


def _begin(connection: Any, unlocked: list[tuple[int, object]]) -> _AlchemyTransaction:
    """Starts tracking a transaction, at its first statement under a lock."""
    dialect = connection.dialect.name
    uses_snapshot = dialect in _MYSQL and _isolation_of(connection) == "REPEATABLE READ"
    transaction = _AlchemyTransaction(_is_autocommit(connection), uses_snapshot)
    if transaction.is_autocommit:
        return transaction
    _watch_commit(connection)
    for time, sql in unlocked:
        for statement in parse(sql, dialect, connection.connection.driver_connection):
            if statement.kind == "read":
                transaction.read(statement.sql, [], time)
    return transaction


def _follow(
    transaction: _AlchemyTransaction,
    connection: Any,
    sql: object,
    acquisitions: list[_native.Held],
) -> None:
    if acquisitions:
        transaction.note_statement()
    transaction.follow_sqlite(connection)
    driver = connection.connection.driver_connection
    for statement in parse(sql, connection.dialect.name, driver):
        if statement.kind == "write":
            transaction.write(statement.target, acquisitions)
        elif statement.kind == "read":
            transaction.read(statement.sql, acquisitions, _native.next_tick())
        else:
            transaction.follow_savepoints(statement)


def _is_holder(held: _native.Held) -> bool:
    """Other tasks and threads can inherit an acquisition without relying on it."""
    if (loop := asyncio._get_running_loop()) is not None:
        return held._caller == id(asyncio.current_task(loop))
    return held._caller == threading.get_ident()


def _watch_commit(connection: Any) -> None:
    # A listener on all engines would slow down every connection.
    event = importlib.import_module("sqlalchemy.event")
    if not event.contains(connection, "commit", _on_commit):
        event.listen(connection, "commit", _on_commit)


def _isolation_of(connection: Any) -> str:
    """Unlike `get_isolation_level`, this sends no statement."""
    level = connection.get_execution_options().get("isolation_level")
    return str(level or connection.default_isolation_level).replace("_", " ").upper()


def _is_autocommit(connection: Any) -> bool:
    try:
        driver = connection.connection.dbapi_connection
        return bool(connection.dialect.detect_autocommit_setting(driver))
    except AttributeError, NotImplementedError:
        # Before SQLAlchemy 2.0.43, and in some dialects, there is no public API for it.
        return bool(getattr(connection, "_is_autocommit_isolation", lambda: True)())


def _on_commit(connection: Any) -> None:
    root = connection.get_transaction()
    if root is None or (transaction := _transactions.pop(root, None)) is None:
        return
    try:
        transaction.follow_sqlite(connection)
        transaction.check()
    except BaseException:
        # SQLAlchemy assumes that a failed commit has ended the transaction.
        try:
            connection.connection.rollback()
        except Exception:
            connection.invalidate()
        raise
