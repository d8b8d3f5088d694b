"""Connects the fence to Tortoise ORM, and to libraries without built-in support.

The handle is the library's object for the open transaction. The tag shows whether that
transaction is still open: in PostgreSQL it is the transaction's id, and elsewhere a
savepoint. A `Gate` rejects statements from tasks that outlive the fenced transaction.
"""

import asyncio
import contextlib
import importlib
import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from typing import Any

from plumeria import _sql_fence as steps
from plumeria._sql_async import AsyncDatabase
from plumeria._sql_drivers import Database, dialect_of, packages_of, positional
from plumeria._sql_fence import Dialect, Passage, Result, Steps, UnsafeTransaction
from plumeria._sql_gate import Gate

_NO_TRANSACTION = (
    "the adapter runs its statements outside a transaction; `transaction` must begin "
    "one, and `run` must use it"
)


class Adapter:
    """Lets you use `fenced` and `create_table` with another database library.

    `with fenced(adapter, held) as transaction` yields the library's transaction.

    Args:
        dialect: The database's SQL dialect.
        transaction: Returns a sync or async context manager that begins the outermost
            transaction, commits it on success, and rolls it back on an exception.
        run: Called with that context manager's value, a statement and its parameters.
            Returns a list of rows or, for an `UPDATE`, the number of changed rows. If
            the context manager is asynchronous, the result must be awaitable.
        placeholder: The parameter marker in statements, where `{}` is the 1-based
            position. Default: `?` for SQLite, otherwise `%s`.
    """

    def __init__(
        self,
        dialect: Dialect,
        transaction: Callable[[], Any],
        run: Callable[[Any, str, tuple[object, ...]], Any],
        *,
        placeholder: str | None = None,
    ) -> None:
        self._dialect = dialect_of(dialect)
        self._transaction = transaction
        self._run = run
        self._placeholder = placeholder or ("?" if self._dialect == "sqlite" else "%s")
        self._is_verified = False

    def _start(self, handle: Any, statement: str, values: Mapping[str, object]) -> Any:
        """Calls the adapter's `run`, which returns an awaitable if it is async."""
        return self._run(handle, *positional(statement, values, self._placeholder))

    def _set_tag(self, passage: Passage) -> Steps[None]:
        """Sets the tag. The first call also checks that a transaction is open."""
        if not self._is_verified:
            if not (yield from _has_transaction(self._dialect, passage)):
                raise UnsafeTransaction(_NO_TRANSACTION)
            self._is_verified = True
        yield from steps.set_tag(self._dialect)


def _has_transaction(dialect: Dialect, passage: Passage) -> Steps[bool]:
    """Whether statements run in a transaction. Without one, a tag does not persist."""
    if dialect != "sqlite":
        yield from steps.set_tag(dialect)
        return (yield from steps.has_tag(dialect, passage))
    # In SQLite, a savepoint would begin a transaction, but BEGIN fails inside one.
    try:
        yield "BEGIN", {}
    except Exception:
        return True
    yield "ROLLBACK", {}
    return False


def _is_query(statement: str) -> bool:
    return statement.startswith(("SELECT", "SHOW")) or "RETURNING" in statement


def _result(statement: str, returned: Any) -> Result:
    """Validates and converts the return value of the adapter's `run`."""
    is_query = _is_query(statement)
    if is_query and isinstance(returned, Sequence):
        rows = [tuple(r.values() if isinstance(r, Mapping) else r) for r in returned]
        return Result(rows, len(rows))
    if is_query or (statement.startswith("UPDATE") and not isinstance(returned, int)):
        wanted = "a list of rows" if is_query else "the number of changed rows"
        raise TypeError(f"the adapter's `run` must return {wanted}, not {returned!r}")
    return Result([], returned if isinstance(returned, int) else 0)


class Adapted(Database):
    """Runs one transaction through a blocking `Adapter`."""

    def __init__(self, adapter: Adapter) -> None:
        super().__init__(None, adapter._dialect)
        self.adapter = adapter

    def run(self, statement: str, values: Mapping[str, object]) -> Result:
        return _result(statement, self.adapter._start(self.handle, statement, values))

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        manager = self.adapter._transaction()
        if not hasattr(manager, "__enter__"):
            raise TypeError(
                "the adapter's `transaction` must return a context manager, not "
                f"{manager!r}; if it is asynchronous, use `async with fenced(db, "
                "held)`"
            )
        with manager as self.handle:
            yield
            return
        # The adapter's context manager has swallowed an exception.
        raise UnsafeTransaction(steps.ENDED)

    def create(self, work: Steps[None]) -> None:
        with self.transaction():
            self.perform(work)

    def before_body(self, passage: Passage) -> None:
        self.perform(self.adapter._set_tag(passage))


class AsyncAdapted(AsyncDatabase):
    """Runs one transaction through an asynchronous `Adapter`."""

    def __init__(self, adapter: Adapter) -> None:
        super().__init__(None)
        self.adapter = adapter
        self.dialect = adapter._dialect
        self.handle: Any = None

    def lend(self, gate: Gate) -> Any:
        """Returns the object that the application's `with` block receives."""
        return self.handle

    async def create(self, work: Steps[None]) -> None:
        async with self.transaction():
            await self.perform(work)

    async def run(self, statement: str, values: Mapping[str, object]) -> Result:
        started = self.adapter._start(self.handle, statement, values)
        if not inspect.isawaitable(started):
            raise TypeError("an asynchronous adapter's `run` must return an awaitable")
        return _result(statement, await started)

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        async with self.adapter._transaction() as self.handle:
            yield
            return
        # The adapter's context manager has swallowed an exception.
        raise UnsafeTransaction(steps.ENDED)

    def set_tag(self, passage: Passage) -> Steps[None]:
        return self.adapter._set_tag(passage)


class _Tortoise(AsyncAdapted):
    _gate: Gate | None = None

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        try:
            async with super().transaction():
                yield
        except Exception as error:
            # Tortoise replaces the application's exception with the failed rollback's.
            cause = self._gate.cause_of_disconnect if self._gate else None
            if cause is None or cause is error:
                raise
            raise cause from cause.__cause__

    def lend(self, gate: Gate) -> Any:
        self._gate = gate
        return _guard_tortoise(self.handle, gate)

    def driver_connection(self) -> Any:
        return getattr(self.handle, "_connection", None)


def _guard_tortoise(transaction: Any, gate: Gate) -> Any:
    """Patches a transaction and its nested ones, so statements go through the gate.

    Models look this object up themselves, so we cannot substitute a view.
    """
    acquire = transaction.acquire_connection
    nest = transaction._in_transaction

    @contextlib.asynccontextmanager
    async def acquire_connection() -> AsyncIterator[Any]:
        with gate.admit(asyncio.current_task()):
            async with acquire() as connection:
                yield connection

    def in_transaction() -> Any:
        _guard_tortoise((context := nest()).client, gate)
        return context

    transaction.acquire_connection = acquire_connection
    transaction._in_transaction = in_transaction
    for name in ("savepoint", "savepoint_rollback", "release_savepoint"):
        setattr(transaction, name, gate.guarded(getattr(transaction, name)))
    return transaction


def async_adapted(connection: Any) -> AsyncAdapted | None:
    if "tortoise" in packages_of(connection) and hasattr(connection, "execute_query"):
        return _Tortoise(_tortoise(connection))
    return AsyncAdapted(connection) if isinstance(connection, Adapter) else None


def _tortoise(client: Any) -> Adapter:
    """Creates the adapter for a Tortoise connection. Rejects an open transaction.

    Models in the `with` block join the transaction through a context variable.
    """
    name = client.connection_name
    dialect = client.capabilities.dialect
    connections = importlib.import_module("tortoise").connections

    def is_in_transaction() -> bool:
        # Inside a transaction, Tortoise replaces the connection with the transaction.
        return hasattr(connections.get(name), "rollback")

    if is_in_transaction():
        raise UnsafeTransaction(steps.ENCLOSED + "remove in_transaction() or @atomic")
    in_transaction = importlib.import_module("tortoise.transactions").in_transaction

    @contextlib.asynccontextmanager
    async def begin() -> AsyncIterator[Any]:
        manager = in_transaction(name)
        async with contextlib.AsyncExitStack() as stack:
            # If the connection dies, Tortoise can leave the task in its transaction.
            # This `set` changes nothing, but its token lets `reset` restore the value.
            stack.callback(
                connections.reset, connections.set(name, connections.get(name))
            )
            try:
                transaction = await stack.enter_async_context(manager)
            except BaseException as error:
                # After a failed BEGIN, it also fails to return the connection to its
                # pool.
                if is_in_transaction():
                    with contextlib.suppress(Exception):
                        await manager.__aexit__(type(error), error, None)
                raise
            yield transaction

    async def run(transaction: Any, statement: str, values: tuple[object, ...]) -> Any:
        if _is_query(statement):
            return await transaction.execute_query_dict(statement, list(values) or None)
        return (await transaction.execute_query(statement, list(values) or None))[0]

    adapter = Adapter(
        "postgresql" if dialect == "postgres" else dialect,
        begin,
        run,
        placeholder="${}" if "asyncpg" in type(client).__module__ else None,
    )
    adapter._is_verified = True
    return adapter
