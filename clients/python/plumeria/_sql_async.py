"""Runs the steps of the SQL fence on an asynchronous connection."""

import abc
import asyncio
import contextlib
import importlib
from collections.abc import AsyncIterator, Mapping
from typing import Any

from plumeria._sql_cleanup import (
    AsyncpgCanceller,
    Canceller,
    PsycopgCanceller,
    close_psycopg_async,
    free_psycopg_async,
)
from plumeria._sql_drivers import (
    OPEN_IN_LIBPQ,
    OPEN_TRANSACTION_REMEDY,
    packages_of,
    positional,
    psycopg_cursor,
    reject_pipeline,
)
from plumeria._sql_fence import (
    ENCLOSED,
    ENDED,
    Dialect,
    Passage,
    Result,
    Steps,
    UnsafeTransaction,
    set_tag,
)
from plumeria._sql_gate import Gate, View


class AsyncDatabase(abc.ABC):
    dialect: Dialect = "postgresql"

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def lend(self, gate: Gate) -> Any:
        """Returns the object that `fenced` passes to its `with` block."""
        return View(self.connection, gate)

    def driver_connection(self) -> Any:
        """The running transaction's connection, or None if it is unknown."""
        return self.connection

    async def create(self, work: Steps[None]) -> None:
        """Like `Database.create`."""
        await self.perform(work)

    @abc.abstractmethod
    async def run(self, statement: str, values: Mapping[str, object]) -> Result: ...

    @abc.abstractmethod
    def transaction(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Opens the outermost transaction. Rejects an open one without touching it.

        A cancellation during BEGIN closes the connection. Both drivers would otherwise
        stay in that transaction, and never commit the application's later statements.
        """

    def set_tag(self, passage: Passage) -> Steps[None]:
        return set_tag(self.dialect)

    async def perform[T](self, work: Steps[T]) -> T:
        try:
            statement = next(work)
            while True:
                try:
                    result = await self.run(*statement)
                except Exception as error:
                    statement = work.throw(error)
                else:
                    statement = work.send(result)
        except StopIteration as end:
            outcome: T = end.value
            return outcome


class _Psycopg(AsyncDatabase):
    async def run(self, statement: str, values: Mapping[str, object]) -> Result:
        psycopg = importlib.import_module("psycopg")
        classes = psycopg.AsyncCursor, psycopg.AsyncClientCursor
        async with psycopg_cursor(self.connection, *classes) as cursor:
            await cursor.execute(*positional(statement, values, "%s"))
            rows = await cursor.fetchall() if cursor.description else []
            return Result(rows, cursor.rowcount)

    async def create(self, work: Steps[None]) -> None:
        is_open = self.connection.info.transaction_status in OPEN_IN_LIBPQ
        async with contextlib.nullcontext() if is_open else self.transaction():
            await self.perform(work)

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        db = self.connection
        reject_pipeline(db)
        if db.info.transaction_status in OPEN_IN_LIBPQ:
            raise UnsafeTransaction(ENCLOSED + OPEN_TRANSACTION_REMEDY)
        had_autocommit = db.autocommit
        has_begun = False
        await db.set_autocommit(False)
        try:
            async with db.transaction():
                has_begun = True
                try:
                    yield
                except BaseException:
                    await free_psycopg_async(db)
                    raise
                return
            # psycopg's transaction block has swallowed `psycopg.Rollback`.
            raise UnsafeTransaction(ENDED)
        except asyncio.CancelledError:
            if not has_begun:
                await close_psycopg_async(db)
            raise
        finally:
            # psycopg refuses to end the transaction while another task is in a
            # savepoint. The application's next commit would then include this
            # transaction's writes.
            if has_begun and db.info.transaction_status in OPEN_IN_LIBPQ:
                await close_psycopg_async(db)
            # A broken connection must not hide the outcome of the transaction.
            with contextlib.suppress(Exception):
                if not db.closed:
                    await db.set_autocommit(had_autocommit)


class _Asyncpg(AsyncDatabase):
    async def run(self, statement: str, values: Mapping[str, object]) -> Result:
        text, parameters = positional(statement, values, "${}")
        rows = [tuple(row) for row in await self.connection.fetch(text, *parameters)]
        return Result(rows, len(rows))

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        db = self.connection
        if not db.is_closed() and db.is_in_transaction():
            raise UnsafeTransaction(ENCLOSED + "remove the enclosing transaction()")
        transaction = db.transaction()
        try:
            await transaction.start()
        except asyncio.CancelledError:
            db.terminate()
            raise
        try:
            yield
        except BaseException:
            with contextlib.suppress(Exception):
                await transaction.rollback()
            raise
        else:
            await transaction.commit()
        finally:
            # asyncpg refuses to end the transaction while another task is running a
            # statement. The application's next commit would then include this
            # transaction's writes.
            if not _has_ended(db):
                db.terminate()


def _has_ended(db: Any) -> bool:
    # A pooled connection raises an error here once it is broken.
    with contextlib.suppress(Exception):
        return bool(db.is_closed() or not db.is_in_transaction())
    return True


def async_driver(connection: object) -> AsyncDatabase:
    packages = packages_of(connection)
    if "asyncpg" in packages and hasattr(connection, "transaction"):
        return _Asyncpg(connection)
    is_async = hasattr(connection, "__aenter__")
    if "psycopg" in packages and is_async and hasattr(connection, "transaction"):
        return _Psycopg(connection)
    raise TypeError(
        "pass a single asynchronous connection from psycopg, asyncpg, Tortoise or "
        f"SQLAlchemy, or an AsyncSession or Adapter, not {type(connection).__name__}"
    )


def canceller_of(driver_connection: object) -> Canceller:
    packages = packages_of(driver_connection)
    if "asyncpg" in packages:
        return AsyncpgCanceller(driver_connection)
    if "psycopg" in packages:
        return PsycopgCanceller(driver_connection)
    return Canceller()


def async_sqlalchemy(connection: Any) -> Any:
    """The `AsyncSession` or `AsyncConnection` behind the object, or None."""
    if "sqlalchemy" not in packages_of(connection):
        return None
    # An `async_scoped_session` has a registry, which returns the current session.
    owner = connection.registry() if hasattr(connection, "registry") else connection
    return owner if hasattr(owner, "run_sync") else None
