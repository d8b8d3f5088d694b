"""Lets a SQL database refuse the holder of a lock that has passed to another client.

    with client.lock("orders/42") as held, db.transaction():
        fence(db, held)
        ...  # read, then write

The table `plumeria_fences` has one row for each lock and each slot of a semaphore. Each
holder raises its column `seen` to its token, and writers also raise `written`. A writer
needs a token of at least `seen`, and a reader one of at least `written`. The row stays
locked until the transaction ends, so fenced transactions run in the order of grants.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import re
import sys
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from plumeria._native import Held, Revocation
from plumeria.errors import LockLost, PlumeriaError

__all__ = ["StaleToken", "TokenRegressed", "UnsafeTransaction", "create_table", "fence"]

Dialect = Literal["postgresql", "mysql", "sqlite"]


class StaleToken(LockLost):
    """The lock is invalid, and a later holder has passed the fence."""

    name: str
    token: int
    greatest: int


class TokenRegressed(PlumeriaError):
    """The fence has a greater token than a valid lock. An operator must act."""

    name: str
    token: int
    greatest: int


class UnsafeTransaction(PlumeriaError):
    """A fence would not protect this transaction. The message names the remedy."""


def fence(
    connection: object,
    held: Held | Revocation,
    /,
    *others: Held | Revocation,
    dialect: Dialect | None = None,
) -> None:
    """Protects the rest of the current transaction from all other holders of the locks.

    Call it first in each transaction, also in one that only reads. It does not protect
    values that the program has read without a fence. A commit or rollback ends the
    protection, also a rollback to an earlier savepoint. Roll back if this call raises.
    Under a shared lock, the transaction must not change the data of that lock.

    Args:
        connection: A connection of psycopg 2 or 3, PyMySQL, mysqlclient, sqlite3 or
            Django, or a `Connection` or `Session` of SQLAlchemy. The objects of a
            `Session` expire, so that it reads them again, also if you pass its
            connection. One call fences one database. If a `Session` has several, or
            chooses them in its own `get_bind`, pass each of its connections.
        held: A lock, a permit, a run, or the argument of a revoke hook.
        others: Further locks. Pass all in one call, which orders them to avoid
            deadlocks in the database.
        dialect: The database behind a DB-API connection of another driver. The driver
            must accept `%s` as a placeholder, or `?` for SQLite.

    Raises:
        LockLost: A lock is invalid. It is a `StaleToken` if the database refused it.
        TokenRegressed: The database refused a lock that is still valid.
        UnsafeTransaction: The connection is in autocommit or pipeline mode, the
            transaction reads from an old snapshot, the table has a wrong definition,
            or the `Session` has changed objects or several binds.
        TypeError: The connection is asynchronous or of an unknown kind.
    """
    database = _open(connection, dialect)
    claims = sorted(map(_claim, (held, *others)), key=lambda c: (c.name, c.slot))
    # A pipeline delays results, and looks like a transaction even in autocommit mode.
    libpq = getattr(database.driver_connection(), "pgconn", None)
    if getattr(libpq, "pipeline_status", 0):
        raise UnsafeTransaction(_PIPELINE)
    database.before_fence()
    if database.dialect == "mysql":
        _fence_mysql(database, claims)
    else:
        _fence_by_upsert(database, claims)
    database.after_fence()


def create_table(connection: object, /, *, dialect: Dialect | None = None) -> None:
    """Creates the table `plumeria_fences` if it does not exist. The caller commits.

    Call it from a migration, or outside a transaction: MySQL commits at each `CREATE`.
    The arguments are those of `fence`.
    """
    database = _open(connection, dialect)
    tables = {"postgresql": _POSTGRESQL_TABLE, "mysql": _MYSQL_TABLE, "sqlite": _TABLE}
    database.run(tables[database.dialect], {})


_TABLE = """CREATE TABLE IF NOT EXISTS plumeria_fences (
    name TEXT NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))"""
# IF NOT EXISTS does not see a table that another program creates at the same time.
_POSTGRESQL_TABLE = f"""DO $$ BEGIN {_TABLE};
    EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL;
    END $$"""
# MySQL compares text without regard to case, accents or trailing spaces.
_MYSQL_TABLE = """CREATE TABLE IF NOT EXISTS plumeria_fences (
    name VARBINARY(255) NOT NULL, slot INTEGER NOT NULL,
    seen BIGINT NOT NULL, written BIGINT NOT NULL, uses BIGINT NOT NULL,
    PRIMARY KEY (name, slot)) ENGINE=InnoDB"""
_ROW = "FROM plumeria_fences WHERE name = :name AND slot = :slot"
# Slot in the row of a lock. A semaphore of the same name has the slots from 0.
_NO_SLOT = -1
# MySQL's ER_SP_DOES_NOT_EXIST, its answer to the release of an unknown savepoint.
_NO_SUCH_SAVEPOINT = 1305

_AUTOCOMMIT = (
    "the connection commits each statement at once, so a fence would protect nothing; "
    "begin a transaction first, for example with db.transaction() or Django's atomic()"
)
_PIPELINE = "the connection is in pipeline mode; call fence() before db.pipeline()"
_SEVERAL_BINDS = (
    "the session has several binds, and one call reaches only one database; for each, "
    'pass session.connection(bind_arguments={"mapper": YourClass})'
)
_OLD_SNAPSHOT = (
    "this transaction has read before the fence, and its snapshot lacks a later "
    "transaction under the lock; roll back, and call fence() first in a new transaction"
)
_WRONG_TABLE = (
    "the table plumeria_fences must keep names of 255 bytes apart byte by byte, have "
    "the primary key (name, slot), and in MySQL use InnoDB; "
    "plumeria.sql.create_table() has the right definition"
)


class _Claim(NamedTuple):
    """What one holder presents to the database."""

    held: Held | Revocation
    name: str
    slot: int
    token: int
    is_reader: bool

    def values(self) -> dict[str, object]:
        written = 0 if self.is_reader else self.token
        return dict(name=self.name, slot=self.slot, token=self.token, written=written)


def _claim(held: Held | Revocation) -> _Claim:
    if not hasattr(held, "token"):
        raise TypeError(
            "fence() needs the `held` of `with client.lock(...) as held`, or "
            f"`*held.values()` for a set, not {type(held).__name__}"
        )
    # The token comes first: a token that is read after the release may be shared.
    token, slot = held.token, getattr(held, "slot", _NO_SLOT)
    if not isinstance(held, Revocation):
        held.check()
    return _Claim(held, held.name, slot, token, slot == _NO_SLOT and held.shared)


def _fence_by_upsert(database: _Database, claims: list[_Claim]) -> None:
    """PostgreSQL and SQLite. They refuse the upsert if the snapshot is too old."""
    is_sqlite = database.dialect == "sqlite"
    greater = "MAX" if is_sqlite else "GREATEST"
    # A transaction gets its id at its first write. In autocommit mode, the SELECT is a
    # new transaction and has none.
    has_id = "1" if is_sqlite else "txid_current_if_assigned() IS NOT NULL"
    for claim in claims:
        database.run(
            "INSERT INTO plumeria_fences AS f (name, slot, seen, written) "
            "VALUES (:name, :slot, :token, :written) ON CONFLICT (name, slot) "
            f"DO UPDATE SET seen = {greater}(f.seen, excluded.seen), "
            f"written = {greater}(f.written, excluded.written)",
            claim.values(),
        )
        query = f"SELECT name, seen, written, {has_id} AS has_id {_ROW}"
        _, seen, written, is_open = _own_row(database.run(query, claim.values()), claim)
        if not (database.driver_connection().in_transaction if is_sqlite else is_open):
            raise UnsafeTransaction(_AUTOCOMMIT)
        _judge(claim, seen, written)


def _fence_mysql(database: _Database, claims: list[_Claim]) -> None:
    """MySQL and MariaDB. They write to the newest row, but may read from a snapshot.

    Each fenced transaction increments `uses`. So the snapshot contains all earlier
    fenced transactions exactly if it shows the same `uses` as the newest row.
    """
    # Bytes do not depend on the character set of the connection.
    rows = [(claim, claim.values() | {"name": claim.name.encode()}) for claim in claims]
    # This locks all rows before the first SELECT makes a snapshot. It must not change a
    # row, because a transaction sees the rows that it has changed in any snapshot.
    for _, values in rows:
        database.run(
            "INSERT INTO plumeria_fences (name, slot, seen, written, uses) "
            "VALUES (:name, :slot, 0, 0, 0) ON DUPLICATE KEY UPDATE slot = slot",
            values,
        )
    query = (
        "SELECT name, seen, written, uses, @@autocommit AS autocommit, "
        "(SELECT COUNT(*) FROM information_schema.tables WHERE engine = 'InnoDB' AND "
        "table_schema = DATABASE() AND table_name = 'plumeria_fences') AS is_innodb "
    )
    for claim, values in rows:
        found = database.run(query + _ROW, values)
        if not found.rows:
            _own_row(database.run(f"SELECT name {_ROW} FOR UPDATE", values), claim)
            raise UnsafeTransaction(_OLD_SNAPSHOT)
        _, seen, written, uses, autocommit, is_innodb = _own_row(found, claim)
        if not is_innodb:
            raise UnsafeTransaction(_WRONG_TABLE)
        if autocommit and not _has_begun(database):
            raise UnsafeTransaction(_AUTOCOMMIT)
        _judge(claim, seen, written)
        updated = database.run(
            "UPDATE plumeria_fences SET seen = GREATEST(seen, :token), "
            "written = GREATEST(written, :written), uses = uses + 1 "
            "WHERE name = :name AND slot = :slot AND uses = :uses",
            values | {"uses": uses},
        )
        if updated.row_count != 1:
            raise UnsafeTransaction(_OLD_SNAPSHOT)


def _has_begun(database: _Database) -> bool:
    """Whether MySQL has an open transaction. Without one, it forgets a savepoint."""
    database.run("SAVEPOINT plumeria_fence", {})
    try:
        database.run("RELEASE SAVEPOINT plumeria_fence", {})
    except Exception as error:
        # SQLAlchemy keeps the driver's error in `orig`.
        if getattr(error, "orig", error).args[:1] == (_NO_SUCH_SAVEPOINT,):
            return False
        raise
    return True


def _own_row(result: _Result, claim: _Claim) -> tuple[Any, ...]:
    """The only row. Its first column must be the name, or two locks share a fence."""
    if [row[0] for row in result.rows] not in ([claim.name], [claim.name.encode()]):
        raise UnsafeTransaction(_WRONG_TABLE)
    return result.rows[0]


def _judge(claim: _Claim, seen: int, written: int) -> None:
    """Raises if a conflicting holder with a greater token has passed the fence."""
    held, name, token = claim.held, claim.name, claim.token
    greatest = written if claim.is_reader else seen
    if greatest <= token:
        return
    # A lock that is valid after the refusal was valid at the refusal.
    is_valid = held.valid_for > 0 if isinstance(held, Revocation) else held.valid
    start = f'the fence of "{name}" has token {greatest}'
    error: StaleToken | TokenRegressed
    if is_valid:
        error = TokenRegressed(
            f"{start}, but this lock is valid and has token {token}. If the lock "
            "cluster lost its data, its tokens started again: replace it with "
            '"lock-server restore --token-floor N", where N is the greatest value of '
            "plumeria_fences.seen. Other causes: two clusters use this table, or an "
            'operator has just run "lockctl force-release --now"'
        )
    else:
        error = StaleToken(f"{start}, so the lock with token {token} has passed on")
    error.name, error.token, error.greatest = name, token, greatest
    raise error


class _Result(NamedTuple):
    rows: list[tuple[Any, ...]]
    row_count: int


class _Database:
    """Runs statements with `:name` parameters on a DB-API connection."""

    def __init__(self, connection: Any, dialect: Dialect) -> None:
        self.connection = connection
        self.dialect = dialect
        self.placeholder = "?" if dialect == "sqlite" else "%s"

    def run(self, statement: str, values: Mapping[str, object]) -> _Result:
        parameters = tuple(values[key] for key in _PARAMETER.findall(statement))
        with contextlib.closing(self.connection.cursor()) as cursor:
            # In sqlite3 and psycopg 3, the program may have chosen rows of any class.
            if self.dialect == "sqlite":
                cursor.row_factory = None
            elif hasattr(cursor, "pgresult"):
                cursor.row_factory = lambda _: tuple
            cursor.execute(_PARAMETER.sub(self.placeholder, statement), parameters)
            found = cursor.fetchall() if cursor.description else []
            rows = [tuple(r.values() if isinstance(r, Mapping) else r) for r in found]
            return _Result(rows, cursor.rowcount)

    def driver_connection(self) -> Any:
        return self.connection

    def before_fence(self) -> None:
        pass

    def after_fence(self) -> None:
        pass


class _Django(_Database):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection, _dialect(connection.vendor))
        self.placeholder = "%s"

    def driver_connection(self) -> Any:
        return self.connection.connection


class _Alchemy(_Database):
    """A `Connection` of SQLAlchemy. It must see the statements, to commit them.

    Its sessions keep the objects that they have loaded, also before the fence.
    """

    def __init__(self, connection: Any, sessions: list[Any]) -> None:
        super().__init__(connection, _dialect(connection.dialect.name))
        self.sessions = sessions

    def run(self, statement: str, values: Mapping[str, object]) -> _Result:
        text = importlib.import_module("sqlalchemy").text(statement)
        result = self.connection.execute(text, dict(values))
        rows = [tuple(row) for row in result] if result.returns_rows else []
        return _Result(rows, result.rowcount)

    def driver_connection(self) -> Any:
        return self.connection.connection.driver_connection

    def before_fence(self) -> None:
        if any(session.dirty or session.deleted for session in self.sessions):
            raise UnsafeTransaction(
                "the session has changed objects that it read before the fence; call "
                "fence() before the first read"
            )

    def after_fence(self) -> None:
        for session in self.sessions:
            session.expire_all()


def _only_connection(session: Any) -> Any:
    """The connection of a `Session` or `scoped_session` that has one database."""
    session = session() if callable(session) else session
    # The attribute is private before SQLAlchemy 2.1.
    binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
    if len({bind.engine for bind in (session.bind, *binds.values()) if bind}) > 1:
        raise UnsafeTransaction(_SEVERAL_BINDS)
    return session.connection()


def _sessions_of(connection: Any) -> list[Any]:
    """The sessions that use a `Connection`. SQLAlchemy has no public way to ask."""
    registry = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", None)
    # valuerefs() makes a copy, so other threads can create sessions meanwhile.
    sessions = [reference() for reference in registry.valuerefs()] if registry else []

    def uses_it(session: Any) -> bool:
        begun = getattr(session.get_transaction(), "_connections", None) or ()
        return session.bind is connection or connection in begun

    return [session for session in sessions if session is not None and uses_it(session)]


_PARAMETER = re.compile(r":(\w+)")
# By the package of a driver, or by the name that Django or SQLAlchemy gives a database.
_DIALECTS: dict[str, Dialect] = {
    "postgresql": "postgresql",
    "psycopg": "postgresql",
    "psycopg2": "postgresql",
    "mysql": "mysql",
    "mariadb": "mysql",
    "pymysql": "mysql",
    "MySQLdb": "mysql",
    "sqlite": "sqlite",
    "sqlite3": "sqlite",
}


def _dialect(name: str) -> Dialect:
    if name not in _DIALECTS:
        raise TypeError(f"fences need postgresql, mysql or sqlite, not {name!r}")
    return _DIALECTS[name]


def _open(connection: Any, dialect: Dialect | None) -> _Database:
    kind = connection.__class__
    if not hasattr(connection, "commit"):
        raise TypeError(f"pass the transaction's connection, not {kind.__name__}")
    if inspect.iscoroutinefunction(connection.commit):
        raise TypeError(
            f"{kind.__name__} is asynchronous; with SQLAlchemy, write "
            "`await session.run_sync(fence, held)`"
        )
    packages = [base.__module__.partition(".")[0] for base in kind.__mro__]
    if "django" in packages:
        return _Django(connection)
    if "sqlalchemy" in packages:
        if hasattr(connection, "expire_all"):
            return _Alchemy(_only_connection(connection), [connection])
        if hasattr(connection, "exec_driver_sql"):
            return _Alchemy(connection, _sessions_of(connection))
    name = dialect or next((known for known in packages if known in _DIALECTS), None)
    if name is None:
        raise TypeError(f"{kind.__name__} is from an unknown driver; pass dialect=")
    return _Database(connection, _dialect(name))
