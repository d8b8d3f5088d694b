"""Django hooks for `_commit_order`."""

import functools
import gc
import importlib
import sys
import threading
from collections.abc import Callable
from typing import Any

from plumeria import _native
from plumeria._commit_statements import Statement, parse
from plumeria._commit_uses import (
    RELEASED_TEMPLATE,
    LockedAccess,
    Transaction,
    acquisitions_of_statement,
)
from plumeria._mistakes import UnsafeTransaction, is_in_atomic, is_in_eager_task

_REMEDY = (
    "acquire the lock first, and run atomic() or fenced() inside it. With "
    "ATOMIC_REQUESTS, also decorate the view with @transaction.non_atomic_requests"
)
_WROTE_MESSAGE = RELEASED_TEMPLATE.format("wrote") + _REMEDY
_READ_MESSAGE = RELEASED_TEMPLATE.format("read") + _REMEDY
_MAY_HAVE_WRITTEN_MESSAGE = RELEASED_TEMPLATE.format("may have written") + _REMEDY


def install() -> None:
    # Earlier versions do not list their atomic blocks.
    if importlib.import_module("django").VERSION[:2] < (4, 1):
        return
    signals = importlib.import_module("django.db.backends.signals")
    signals.connection_created.connect(_wrap_django_connection)
    if (base := sys.modules.get("django.db.backends.base.base")) is None:
        return
    # Django lists only the calling thread's connections, but under `async_to_sync` the
    # transaction is on another thread. Avoid isinstance(), which would evaluate lazy
    # objects.
    for candidate in gc.get_objects() + _thread_connections():
        if issubclass(type(candidate), base.BaseDatabaseWrapper):
            wrappers = getattr(candidate, "execute_wrappers", None)
            if wrappers is not None and _DjangoWrapper not in map(type, wrappers):
                _wrap_django_connection(candidate)


def _thread_connections() -> list[Any]:
    """Unlike `gc.get_objects`, this finds connections even after `gc.freeze`."""
    connections = importlib.import_module("django.db").connections
    # Listing them would load the settings, which may not be ready.
    if "settings" not in vars(connections):
        return []
    return list(connections.all(initialized_only=True))


class _DjangoWrapper:
    """The execute wrapper for one Django connection.

    Django has no pre-commit hook, so once a transaction has used a lock, this overrides
    the connection's `commit` and `rollback` until the transaction ends.
    """

    def __init__(self) -> None:
        self._transaction: Transaction | None = None
        # Overrides installed by other code, such as a mock, which `forget` restores.
        self._replaced: dict[str, object] = {}

    def __call__(
        self,
        execute: Callable[..., object],
        sql: object,
        params: object,
        many: bool,
        context: dict[str, Any],
    ) -> object:
        acquisitions = acquisitions_of_statement()
        if not acquisitions and self._transaction is None:
            return execute(sql, params, many, context)

        connection = context["connection"]
        statements = parse(sql, connection.vendor, connection.connection)
        # With autocommit off, atomic() does not commit. Django also uses it internally,
        # so its presence would say nothing about the application's transaction.
        if not (is_in_atomic(connection) and connection.commit_on_exit):
            for statement in statements:
                self._end_savepoint(connection, statement)
            return execute(sql, params, many, context)
        # A statement that fails has no effect, so it does not count.
        result = execute(sql, params, many, context)
        for statement in statements:
            if acquisitions and statement.may_access_data():
                self._add_acquisitions(connection, statement, acquisitions)
            elif self._transaction is not None:
                self._transaction.follow_savepoints(statement)
        return result

    def _add_acquisitions(
        self,
        connection: Any,
        statement: Statement,
        acquisitions: list[_native.Held],
    ) -> None:
        transaction = self._transaction or self._begin(connection)
        transaction.note_statement()
        for held in acquisitions:
            if statement.kind == "read":
                access = LockedAccess(held, _READ_MESSAGE)
            elif statement.kind == "unknown":
                access = LockedAccess(held, _MAY_HAVE_WRITTEN_MESSAGE)
            else:
                access = LockedAccess(held, _WROTE_MESSAGE, _protects_write(held))
            transaction.accesses[access] = None

    def _begin(self, connection: Any) -> Transaction:
        names = vars(connection).keys() & {"commit", "rollback"}
        self._replaced = {name: vars(connection)[name] for name in names}
        self._transaction = Transaction()
        connection.commit = functools.partial(
            self._commit, connection, connection.commit
        )
        connection.rollback = functools.partial(
            self._rollback, connection, connection.rollback
        )
        return self._transaction

    def forget(self, connection: Any) -> Transaction | None:
        """Removes the overrides, and returns the transaction that needed them."""
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            vars(connection).pop("commit", None)
            vars(connection).pop("rollback", None)
            vars(connection).update(self._replaced)
        return transaction

    def _commit(self, connection: Any, commit: Callable[[], None]) -> None:
        # Inside atomic(), Django rejects the call and the transaction continues.
        if not connection.in_atomic_block and (transaction := self.forget(connection)):
            try:
                transaction.check()
            except BaseException:
                # atomic() rolls back only after a DatabaseError. It then turns
                # autocommit on, which commits in MySQL and SQLite.
                try:
                    connection.rollback()
                except Exception:
                    connection.close()
                raise
        commit()

    def _rollback(self, connection: Any, rollback: Callable[[], None]) -> None:
        if not connection.in_atomic_block:
            self.forget(connection)
        rollback()

    def _end_savepoint(self, connection: Any, statement: Statement) -> None:
        """In a `TestCase`, the application's outermost atomic() is a savepoint."""
        transaction = self.forget(connection)
        if transaction is not None and statement.kind == "release":
            try:
                transaction.check()
            except UnsafeTransaction:
                connection.savepoint_rollback(statement.target)
                raise


def _protects_write(held: _native.Held) -> bool:
    """Whether releasing this lock before the write commits is definitely a mistake.

    A semaphore might only be limiting load, and a task does not own its thread's
    transaction.
    """
    is_permit = held._slot is not None
    is_own_thread = held._caller == threading.get_ident()
    return is_own_thread and not is_permit and not is_in_eager_task()


def _wrap_django_connection(connection: Any, **_: object) -> None:
    for wrapper in connection.execute_wrappers:
        if isinstance(wrapper, _DjangoWrapper):
            # The transaction ended along with the previous database connection.
            wrapper.forget(connection)
            return
    # `execute_wrapper()` removes the last entry, and another thread may be iterating.
    connection.execute_wrappers = [_DjangoWrapper(), *connection.execute_wrappers]
