"""Runs the steps of the SQL fence on a blocking connection.

`Steps` is a generator that yields statements and receives their results. A `Passage`
holds what the database reported when a transaction passed the fence. The tag shows
whether that transaction is still open: in PostgreSQL it is the transaction's id, and
elsewhere a savepoint.
"""

import contextlib
import importlib
import itertools
import re
from collections.abc import Iterator, Mapping
from typing import Any

from plumeria import _sql_fence as steps
from plumeria._sql_cleanup import free_psycopg
from plumeria._sql_fence import Dialect, Passage, Result, Steps, UnsafeTransaction

OPEN_TRANSACTION_REMEDY = (
    "call commit() or rollback() first, even after a read. If fenced() calls are "
    "nested, pass all the locks to the outer call instead"
)
# libpq's PQtransactionStatus values for active, in a transaction, and in a failed one.
OPEN_IN_LIBPQ = (1, 2, 3)
_PARAMETER = re.compile(r":(\w+)")
# Keyed by the driver's package, or by Django's or SQLAlchemy's name for the database.
DIALECTS: dict[str, Dialect] = {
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


class Database:
    """A DB-API connection. Subclasses can also manage a transaction."""

    # The object that `fenced` passes to its `with` block.
    handle: Any = None
    # Whether the fenced transaction is a savepoint inside a test's transaction.
    is_in_test = False

    def __init__(self, connection: Any, dialect: Dialect) -> None:
        self.connection = connection
        self.dialect = dialect
        self.placeholder = "?" if dialect == "sqlite" else "%s"

    def run(self, statement: str, values: Mapping[str, object]) -> Result:
        with contextlib.closing(self.cursor()) as cursor:
            # In sqlite3 and psycopg 3, the application may have chosen any row class.
            if self.dialect == "sqlite":
                cursor.row_factory = None
            elif hasattr(cursor, "pgresult"):
                cursor.row_factory = lambda _: tuple
            cursor.execute(*positional(statement, values, self.placeholder))
            found = cursor.fetchall() if cursor.description else []
            rows = [tuple(r.values() if isinstance(r, Mapping) else r) for r in found]
            return Result(rows, cursor.rowcount)

    def cursor(self) -> Any:
        """A cursor that understands `placeholder`."""
        return self.connection.cursor()

    def perform[T](self, work: Steps[T]) -> T:
        """Runs each statement of `work`, and sends its result or error back."""
        try:
            statement = next(work)
            while True:
                try:
                    result = self.run(*statement)
                except Exception as error:
                    statement = work.throw(error)
                else:
                    statement = work.send(result)
        except StopIteration as end:
            outcome: T = end.value
            return outcome

    def create(self, work: Steps[None]) -> None:
        """Creates the table. Subclasses commit any transaction that this begins."""
        self.perform(work)

    def driver_connection(self) -> Any:
        """The driver's own connection, underneath any framework wrapper."""
        return self.connection

    def is_open(self) -> bool:
        """Whether the connection has an open transaction."""
        if self.dialect == "mysql":
            return self.perform(steps.is_open_in_mysql())
        if self.dialect == "sqlite":
            return bool(self.driver_connection().in_transaction)
        reject_pipeline(self.driver_connection())
        return self.driver_connection().info.transaction_status in OPEN_IN_LIBPQ

    def present(self, presentations: list[steps.Presentation]) -> Passage:
        """Records the tokens in the fence's table. Raises if the fence rejects one."""
        reject_pipeline(self.driver_connection())
        return self.perform(steps.present(self.dialect, presentations))

    def transaction(self) -> contextlib.AbstractContextManager[None]:
        """Opens the outermost transaction, which only a subclass can do.

        If a transaction is already open, this raises without touching it.
        """
        raise TypeError(
            f"fenced() cannot begin a transaction on {type(self.connection).__name__}; "
            "pass the driver's own connection, or use it through SQLAlchemy"
        )

    def before_body(self, passage: Passage) -> None:
        self.perform(steps.set_tag(self.dialect))

    def after_body(self) -> None:
        """Lets a framework finish the application's work before the tag is checked."""


class _Driver(Database):
    """Turns autocommit off, so that statements after a stray commit can roll back."""

    remedy = OPEN_TRANSACTION_REMEDY

    def create(self, work: Steps[None]) -> None:
        # This call must not leave a new transaction open. SQLite automatically commits
        # a CREATE outside a transaction, but MySQL does not if it denies the statement.
        begins = self.dialect != "sqlite" and not self.is_open()
        with self.transaction() if begins else contextlib.nullcontext():
            self.perform(work)

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        if self.is_open():
            raise UnsafeTransaction(steps.ENCLOSED + self.remedy)
        had_autocommit = self.has_autocommit()
        try:
            if had_autocommit:
                self.set_autocommit(False)
            with self.commit_or_roll_back():
                yield
        finally:
            is_closed = getattr(self.connection, "closed", False)
            # A broken connection must not hide the outcome of the transaction.
            with contextlib.suppress(Exception):
                # In MySQL and SQLite, changing this would commit an open transaction.
                if had_autocommit and not (is_closed or self.is_open()):
                    self.set_autocommit(True)

    @contextlib.contextmanager
    def commit_or_roll_back(self) -> Iterator[None]:
        """Runs a transaction that commits on success, or rolls back on an exception."""
        try:
            self.begin()
            yield
            self.end("commit")
        except BaseException:
            with contextlib.suppress(Exception):
                self.end("rollback")
            raise

    def begin(self) -> None:
        """Without autocommit, the first statement begins a transaction."""

    def end(self, verb: str) -> None:
        getattr(self.connection, verb)()

    def has_autocommit(self) -> bool:
        return bool(self.connection.autocommit)

    def set_autocommit(self, is_on: bool) -> None:
        self.connection.autocommit = is_on


class _Psycopg(_Driver):
    def cursor(self) -> Any:
        psycopg = importlib.import_module("psycopg")
        return psycopg_cursor(self.connection, psycopg.Cursor, psycopg.ClientCursor)

    @contextlib.contextmanager
    def commit_or_roll_back(self) -> Iterator[None]:
        # psycopg's block rejects commit() and rollback() before they take effect.
        with self.connection.transaction():
            try:
                yield
            except BaseException:
                free_psycopg(self.connection)
                raise
            return
        # psycopg's transaction block has swallowed `psycopg.Rollback`.
        raise UnsafeTransaction(steps.ENDED)


class _Mysql(_Driver):
    def has_autocommit(self) -> bool:
        return bool(self.connection.get_autocommit())

    def set_autocommit(self, is_on: bool) -> None:
        self.connection.autocommit(is_on)


class _Sqlite(_Driver):
    remedy = "call commit() or rollback() first, and connect without autocommit=False"

    def begin(self) -> None:
        self.run("BEGIN IMMEDIATE", {})

    def end(self, verb: str) -> None:
        # commit() and rollback() do nothing on a connection with autocommit=True.
        self.run(verb, {})

    def has_autocommit(self) -> bool:
        return self.connection.isolation_level is None

    def set_autocommit(self, is_on: bool) -> None:
        self.connection.isolation_level = None if is_on else "DEFERRED"


# Keyed by the package that defines the connection's class.
DRIVERS: dict[str, type[Database]] = {
    "psycopg": _Psycopg,
    "psycopg2": _Driver,
    "pymysql": _Mysql,
    "MySQLdb": _Mysql,
    "sqlite3": _Sqlite,
}


def packages_of(connection: object) -> list[str]:
    """The packages that define an object's class and its base classes."""
    return [base.__module__.partition(".")[0] for base in connection.__class__.__mro__]


def dialect_of(name: str) -> Dialect:
    if name not in DIALECTS:
        raise TypeError(
            f"the dialect must be postgresql, mysql or sqlite, not {name!r}"
        )
    return DIALECTS[name]


def psycopg_cursor(connection: Any, plain: type, client_side: type) -> Any:
    """Ignores the connection's cursor class, which may use different placeholders.

    Only client-side binding is preserved, because a connection pooler may need it.
    """
    factory = connection.cursor_factory
    binds_in_client = isinstance(factory, type) and issubclass(factory, client_side)
    cursor_class = client_side if binds_in_client else plain
    return cursor_class(connection, row_factory=lambda _: tuple)


def positional(
    statement: str, values: Mapping[str, object], placeholder: str
) -> tuple[str, tuple[object, ...]]:
    """Replaces each `:name` with the placeholder, in which `{}` is the position."""
    positions = itertools.count(1)
    text = _PARAMETER.sub(lambda _: placeholder.format(next(positions)), statement)
    return text, tuple(values[key] for key in _PARAMETER.findall(statement))


def reject_pipeline(connection: object) -> None:
    """Pipeline mode delays results, and looks like a transaction even in autocommit."""
    if getattr(getattr(connection, "pgconn", None), "pipeline_status", 0):
        raise UnsafeTransaction(
            "the connection is in pipeline mode; call db.pipeline() inside the fenced "
            "block"
        )
