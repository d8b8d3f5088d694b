"""Lets a SQL database reject a holder whose lock has passed to another client.

    with client.lock("orders/42") as held, fenced(db, held):
        ...  # read, then write

The `plumeria_fences` table has one row per lock or semaphore slot. Every holder raises
the row's `seen` column to its token, and writers also raise `written`. A writer's token
must be at least `seen`, and a reader's at least `written`. The row stays locked until
the transaction ends, so fenced transactions run in grant order.
"""

import asyncio
import contextlib
import importlib
import inspect
import itertools
import warnings
from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Any

from plumeria import _sql_activity as activity
from plumeria import _sql_fence as steps
from plumeria._native import Held, Revocation
from plumeria._outages import (
    FencedTransaction,
    is_in_transaction_of,
    wait_for_confirmation,
    wait_for_confirmation_async,
)
from plumeria._sql_adapters import Adapted, Adapter, async_adapted
from plumeria._sql_async import async_driver, async_sqlalchemy, canceller_of
from plumeria._sql_drivers import DIALECTS, DRIVERS, Database, dialect_of, packages_of
from plumeria._sql_fence import Dialect, StaleToken, TokenRegressed, UnsafeTransaction
from plumeria._sql_frameworks import Alchemy, Django
from plumeria._sql_gate import Gate, View
from plumeria._sql_versions import check_version

__all__ = [
    "Adapter",
    "Dialect",
    "StaleToken",
    "TokenRegressed",
    "UnsafeTransaction",
    "create_table",
    "create_table_async",
    "fenced",
    "sqlalchemy_table",
]

# Maximum number of attempts when the fence's own statements hit a conflict.
_ATTEMPTS_MAX = 100

if not TYPE_CHECKING:

    def __getattr__(name: str) -> None:
        # Python would suggest `fenced`, which protects nothing if it is merely called.
        if name == "fence":
            raise ImportError(
                "plumeria.sql.fence was removed because it could lose updates; replace "
                "it and the transaction around it with `with fenced(db, held):`"
            )
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


class fenced:
    """Runs a block in a transaction that is protected from the locks' other holders.

    Use `with`, or `async with` for an asynchronous connection. The transaction uses the
    connection's isolation level, and commits when the block ends, even if it only
    reads. On an exception it rolls back, and any values that the block read are
    unprotected. Under a shared lock, the block must not modify the data that the lock
    protects. If a lock is suspended, the transaction begins only once it is confirmed.

    If the block ends while a statement is running, the call waits for it and keeps the
    lock. A nested transaction that is left open fails the block with psycopg, and with
    SQLAlchemy except on PostgreSQL.

    If the block fails during a statement, psycopg 3 cancels it. The connection is
    closed if the database does not respond within 5 s, or if it is still busy 1 s
    later, as with an open stream or `COPY`. Without psycopg 3.2 and libpq 17, it is
    simply closed after about 1 s. With asyncio, every task that is running a statement
    on `tx` is cancelled, and a PostgreSQL connection is closed if it is still busy
    after 5 s. If the block's own task is cancelled, psycopg itself waits for up to
    10 s. Other drivers wait for the statement. Unless you use a pool, reopen a closed
    connection yourself.

    Args:
        connection: A psycopg 2 or 3, asyncpg, PyMySQL, mysqlclient, sqlite3, Django or
            Tortoise connection, a SQLAlchemy connection or session, or an `Adapter`.
            The block must use this connection. With `async with` or an `Adapter`, use
            the `tx` from `fenced(db, held) as tx` instead, as Tortoise models do
            automatically. Except with an `Adapter`, `tx` rejects statements from tasks
            that outlive the block. A session's objects are expired so that it reloads
            them, but Django and Tortoise objects are not, so load those inside the
            block.
        held: A lock, permit or run, or a revoke hook's argument.
        others: Additional locks.

    Raises:
        LockLost: A lock is invalid. This is a `StaleToken` if the database rejected it.
        TokenRegressed: The database rejected a lock that is still valid.
        UnsafeTransaction: A transaction is already open, the block ended its
            transaction, the database library's version is unsupported, or the fence
            cannot protect the transaction for another reason.
        TypeError: The connection type is not recognised.
    """

    _is_unused = False

    def __init__(
        self, connection: object, held: Held | Revocation, /, *others: Held | Revocation
    ) -> None:
        self._connection = connection
        self._locks = (held, *others)
        self._is_unused = True

    def _take_presentations(self) -> list[steps.Presentation]:
        if not self._is_unused:
            raise RuntimeError("call fenced() again for each transaction")
        self._is_unused = False
        check_version(self._connection)
        # A nested call on a second pooled connection would wait for its caller's row.
        db = self._connection
        if isinstance(db, Adapter) and is_in_transaction_of(db):
            raise UnsafeTransaction(
                steps.ENCLOSED + "run these statements in the open transaction instead"
            )
        return steps.presentations_of(self._locks)

    def __enter__(self) -> Any:
        presentations = self._take_presentations()
        conflicts = itertools.count(1)
        while True:
            for held in steps.with_grace(presentations):
                wait_for_confirmation(held._confirm_step())
            self._manager = _run_fenced(self._connection, presentations)
            try:
                handle = self._manager.__enter__()
                break
            except Exception as error:
                if not _should_retry(error, conflicts):
                    raise
        self._fenced_transaction = FencedTransaction(self._connection)
        return handle

    def __exit__(self, *error: Any) -> None:
        self._fenced_transaction.close()
        self._manager.__exit__(*error)

    async def __aenter__(self) -> Any:
        presentations = self._take_presentations()
        conflicts = itertools.count(1)
        while True:
            for held in steps.with_grace(presentations):
                await wait_for_confirmation_async(held._confirm_step())
            self._async_manager = _run_fenced_async(self._connection, presentations)
            try:
                handle = await self._async_manager.__aenter__()
                break
            except Exception as error:
                if not _should_retry(error, conflicts):
                    raise
        self._fenced_transaction = FencedTransaction(self._connection)
        return handle

    async def __aexit__(self, *error: Any) -> None:
        self._fenced_transaction.close()
        await self._async_manager.__aexit__(*error)

    def __del__(self) -> None:
        if self._is_unused:
            message = (
                "fenced() was called without `with`, so it protected nothing; use "
                "`with fenced(db, held):`"
            )
            warnings.warn(message, RuntimeWarning, stacklevel=2)


def _should_retry(error: Exception, conflicts: Iterator[int]) -> bool:
    """Whether to retry an error raised before the `with` block. Counts conflicts."""
    if steps.is_conflict(error):
        return next(conflicts) < _ATTEMPTS_MAX
    return isinstance(error, steps.Suspended)


@contextlib.contextmanager
def _run_fenced(
    connection: object, presentations: list[steps.Presentation]
) -> Iterator[Any]:
    """One attempt: begins, passes the fence, runs the `with` block, and commits."""
    database = _open(connection, None)
    with database.transaction():
        passage = database.present(presentations)
        database.before_body(passage)
        idle = None
        # PostgreSQL counts each table only once, and the test may already have used it.
        if not (database.is_in_test and database.dialect == "postgresql"):
            idle = database.perform(
                activity.before_body(database.dialect, presentations)
            )
        yield database.handle
        database.after_body()
        database.perform(
            activity.after_body(database.dialect, passage, presentations, idle)
        )


@contextlib.asynccontextmanager
async def _run_fenced_async(
    connection: object, presentations: list[steps.Presentation]
) -> AsyncIterator[Any]:
    """Like `_run_fenced`, with a gate for tasks that outlive the `with` block."""
    gate = Gate()
    if owner := async_sqlalchemy(connection):
        # This object wraps a synchronous one, so `run_sync` can run `_run_fenced`.
        block = await owner.run_sync(_run_fenced, presentations)
        async with contextlib.AsyncExitStack() as stack:
            await owner.run_sync(lambda _: block.__enter__())
            stack.push_async_exit(
                lambda *error: owner.run_sync(lambda _: block.__exit__(*error))
            )
            driver = await owner.run_sync(lambda it: Alchemy(it).driver_connection())
            async with gate.wrap_body(canceller_of(driver)):
                yield View(owner, gate)
        return

    database = async_adapted(connection) or async_driver(connection)
    dialect = database.dialect
    async with database.transaction():
        passage = await database.perform(steps.present(dialect, presentations))
        await database.perform(database.set_tag(passage))
        idle = await database.perform(activity.before_body(dialect, presentations))
        async with gate.wrap_body(canceller_of(database.driver_connection())):
            yield database.lend(gate)

        # The gate is closed, but must still admit the fence's own final statements.
        gate.checker = asyncio.current_task()
        try:
            await database.perform(
                activity.after_body(dialect, passage, presentations, idle)
            )
        finally:
            gate.checker = None


def create_table(
    connection: object, /, *, dialect: Dialect | None = None, schema: str | None = None
) -> None:
    """Creates the `plumeria_fences` table, unless the connection can already see it.

    Call this from a migration or outside a transaction, because MySQL commits on every
    `CREATE`. The function commits unless a transaction is open. It accepts the same
    synchronous connections as `fenced`. For a DB-API connection from another driver,
    pass `dialect` and commit yourself.

    All holders of a lock must use the same table, so on PostgreSQL the call fails if
    the table exists in a schema outside the search path. To give a tenant with separate
    data its own table, pass `schema`.
    """
    database = _open(connection, dialect)
    database.create(steps.create(database.dialect, schema))


async def create_table_async(
    connection: object, /, *, schema: str | None = None
) -> None:
    """Async version of `create_table`."""
    if owner := async_sqlalchemy(connection):
        await owner.run_sync(create_table, schema=schema)
    else:
        database = async_adapted(connection) or async_driver(connection)
        await database.create(steps.create(database.dialect, schema))


def sqlalchemy_table(metadata: Any, dialect: Dialect, /) -> Any:
    """Adds `plumeria_fences` to a SQLAlchemy `MetaData`, and returns the `Table`.

    Alembic's autogenerate will then create the table instead of trying to drop it.
    """
    sa = importlib.import_module("sqlalchemy")
    is_mysql = dialect_of(dialect) == "mysql"
    counters = ["seen", "written", "uses"] if is_mysql else ["seen", "written"]
    return sa.Table(
        "plumeria_fences",
        metadata,
        sa.Column("name", sa.VARBINARY(255) if is_mysql else sa.Text, primary_key=True),
        sa.Column("slot", sa.Integer, primary_key=True, autoincrement=False),
        *(sa.Column(name, sa.BigInteger, nullable=False) for name in counters),
        **({"mysql_engine": "InnoDB"} if is_mysql else {}),
    )


def _open(connection: Any, dialect: Dialect | None) -> Database:
    if isinstance(connection, Adapter):
        return Adapted(connection)
    kind = connection.__class__.__name__
    packages = packages_of(connection)
    commit = getattr(connection, "commit", None)
    if {"asyncpg", "tortoise"} & {*packages} or inspect.iscoroutinefunction(commit):
        raise TypeError(
            f"{kind} is asynchronous; use `async with fenced(db, held)` and "
            "`await create_table_async(db)`"
        )
    if not hasattr(connection, "commit"):
        raise TypeError(f"pass a database connection or session, not {kind}")
    if "django" in packages:
        return Django(connection)
    if "sqlalchemy" in packages and (
        hasattr(connection, "expire_all") or hasattr(connection, "exec_driver_sql")
    ):
        return Alchemy(connection)
    known = next((package for package in packages if package in DIALECTS), None)
    name = dialect or known
    if name is None:
        raise TypeError(
            f"the database driver of {kind} is not supported; use it through "
            "SQLAlchemy or an Adapter (for create_table(), you can also pass dialect=)"
        )
    return DRIVERS.get(name, Database)(connection, dialect_of(name))
