"""Runs the steps of the SQL fence in Django and SQLAlchemy transactions."""

import contextlib
import importlib
import sys
import weakref
from collections.abc import Iterator, Mapping
from typing import Any

from plumeria._sql_drivers import OPEN_TRANSACTION_REMEDY, Database, dialect_of
from plumeria._sql_fence import (
    ENCLOSED,
    ENDED,
    Passage,
    Presentation,
    Result,
    Steps,
    UnsafeTransaction,
)

_ENCLOSED_IN_DJANGO = ENCLOSED + (
    "remove the enclosing atomic(), and keep AUTOCOMMIT enabled. With ATOMIC_REQUESTS, "
    "decorate the view with @transaction.non_atomic_requests"
)
_MARKED_FOR_ROLLBACK = (
    "a failed statement or set_rollback() has marked the fenced transaction for "
    "rollback; let the error propagate, or wrap the statement in a nested atomic()"
)
_AUTOCOMMIT = (
    "the connection is in autocommit mode, so a fence would protect "
    "nothing; use an engine whose isolation_level is not AUTOCOMMIT"
)
_CHANGED_OBJECTS = (
    "the session has modified objects that were loaded before fenced(); load and "
    "modify them inside the `with fenced(...)` block"
)
_SEVERAL_BINDS = (
    "the session has several binds, but a fence covers only one database; call "
    "fenced() for each database, with a session bound only to that one"
)

# SQLAlchemy transactions declared by a test, with no fenced transaction open in them.
test_transactions: weakref.WeakSet[Any] = weakref.WeakSet()


class Django(Database):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection, dialect_of(connection.vendor))
        self.placeholder = "%s"

    def driver_connection(self) -> Any:
        return self.connection.connection

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        atomic = importlib.import_module("django.db.transaction").atomic
        db = self.connection
        if not db.in_atomic_block and (not db.get_autocommit() or self.is_open()):
            raise UnsafeTransaction(_ENCLOSED_IN_DJANGO)
        self.is_in_test = db.in_atomic_block
        with contextlib.ExitStack() as stack:
            try:
                # A durable block rejects any enclosing block except a TestCase's.
                stack.enter_context(atomic(using=db.alias, durable=True))
            except RuntimeError as error:
                raise UnsafeTransaction(_ENCLOSED_IN_DJANGO) from error
            yield

    def after_body(self) -> None:
        if self.connection.needs_rollback:
            raise UnsafeTransaction(_MARKED_FOR_ROLLBACK)


class Alchemy(Database):
    """A SQLAlchemy `Connection` or `Session`.

    It only commits statements that it has seen. Sessions cache the objects that they
    load, even from before the fence.
    """

    def __init__(self, owner: Any) -> None:
        # Calling a `scoped_session` returns the current session.
        owner = owner() if callable(owner) else owner
        self.is_session = hasattr(owner, "expire_all")
        self.bind = _only_bind(owner) if self.is_session else owner
        super().__init__(owner, dialect_of(self.bind.dialect.name))

    def core(self) -> Any:
        """The `Connection`. A session begins a transaction to get one."""
        return self.connection.connection() if self.is_session else self.connection

    def run(self, statement: str, values: Mapping[str, object]) -> Result:
        text = importlib.import_module("sqlalchemy").text(statement)
        result = self.core().execute(text, dict(values))
        rows = [tuple(row) for row in result] if result.returns_rows else []
        return Result(rows, result.rowcount)

    def create(self, work: Steps[None]) -> None:
        owner = self.connection
        # Committing a session would also write the application's changes.
        is_open = owner.in_transaction() or (self.is_session and owner.dirty)
        with contextlib.nullcontext() if is_open else owner.begin():
            self.perform(work)

    def driver_connection(self) -> Any:
        return self.core().connection.driver_connection

    def sessions(self) -> list[Any]:
        return [self.connection] if self.is_session else _sessions_of(self.connection)

    def unchanged_sessions(self) -> list[Any]:
        sessions = self.sessions()
        if any(session.dirty or session.deleted for session in sessions):
            raise UnsafeTransaction(_CHANGED_OBJECTS)
        return sessions

    def present(self, presentations: list[Presentation]) -> Passage:
        sessions = self.unchanged_sessions()
        passage = super().present(presentations)
        for session in sessions:
            session.expire_all()
        return passage

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        # A session joins the transaction of the `Connection` that it is bound to.
        outer = getattr(self.bind, "get_transaction", lambda: None)()
        self.is_in_test = outer is not None and outer in test_transactions
        is_open = self.is_session and self.connection.in_transaction()
        if is_open or (outer is not None and not self.is_in_test):
            raise UnsafeTransaction(ENCLOSED + OPEN_TRANSACTION_REMEDY)
        # If the fence rejected us later, the rollback would discard these changes.
        sessions = self.unchanged_sessions()
        try:
            with contextlib.ExitStack() as stack:
                if self.is_in_test:
                    self.begun = stack.enter_context(self.savepoint(outer))
                if self.is_session or not self.is_in_test:
                    self.begun = stack.enter_context(self.connection.begin())
                stack.enter_context(self.one_connection())
                yield
        except BaseException:
            # After a commit inside the `with` block, no rollback expires the objects.
            for session in sessions:
                session.expire_all()
            raise

    @contextlib.contextmanager
    def savepoint(self, outer: Any) -> Iterator[Any]:
        """Stands in for the transaction in a test, and rejects nested calls."""
        test_transactions.remove(outer)
        try:
            driver = self.bind.connection.driver_connection
            if self.dialect == "sqlite" and not driver.in_transaction:
                # The driver defers BEGIN, so releasing the first savepoint would
                # commit.
                self.bind.exec_driver_sql("BEGIN")
            with self.bind.begin_nested() as savepoint:
                yield savepoint
        finally:
            test_transactions.add(outer)

    @contextlib.contextmanager
    def one_connection(self) -> Iterator[None]:
        """Rejects a second connection, which a custom `Session.get_bind` can pick."""
        event = importlib.import_module("sqlalchemy.event")
        own = self.core()

        def check(session: object, transaction: object, connection: object) -> None:
            if connection is not own:
                raise UnsafeTransaction(_SEVERAL_BINDS)

        with contextlib.ExitStack() as stack:
            if self.is_session:
                event.listen(self.connection, "after_begin", check)
                stack.callback(event.remove, self.connection, "after_begin", check)
            yield

    def before_body(self, passage: Passage) -> None:
        if self.dialect == "postgresql":
            # Asking the driver saves a round trip.
            has_begun = not getattr(self.core().connection, "autocommit", False)
        elif self.dialect == "mysql" and not passage.autocommit:
            has_begun = True
        else:
            has_begun = self.is_open()
        if not has_begun:
            raise UnsafeTransaction(_AUTOCOMMIT)
        super().before_body(passage)

    def after_body(self) -> None:
        if not self.begun.is_active:
            raise UnsafeTransaction(ENDED)
        for session in self.sessions():
            session.flush()


def _only_bind(session: Any) -> Any:
    """The engine or connection of a `Session` that is bound to a single database."""
    # The attribute is private before SQLAlchemy 2.1.
    binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
    if len({bind.engine for bind in (session.bind, *binds.values()) if bind}) > 1:
        raise UnsafeTransaction(_SEVERAL_BINDS)
    return session.get_bind()


def _sessions_of(connection: Any) -> list[Any]:
    """The sessions that use a `Connection`. SQLAlchemy has no public API for this."""
    registry = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", None)
    # valuerefs() makes a copy, so other threads can create sessions meanwhile.
    sessions = [reference() for reference in registry.valuerefs()] if registry else []

    def uses_it(session: Any) -> bool:
        begun = getattr(session.get_transaction(), "_connections", None) or ()
        return session.bind is connection or connection in begun

    return [session for session in sessions if session is not None and uses_it(session)]
