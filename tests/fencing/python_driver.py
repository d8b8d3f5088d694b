"""The Python driver for the scenarios. drivers/__init__.py describes its protocol."""

import asyncio
import contextlib
import inspect
import os
import sys
from collections.abc import AsyncIterator, Iterator
from functools import partial
from importlib import import_module
from typing import Any
from urllib.parse import urlsplit

import plumeria
from plumeria.sql import (
    TokenRegressed,
    UnsafeTransaction,
    create_table,
    create_table_async,
    fenced,
)
from plumeria.testing import rolled_back

URL = os.environ["DATABASE_URL"]
PARTS = urlsplit(URL)
IS_POOLED = "PGBOUNCER" in os.environ
PSYCOPG = {"prepare_threshold": None} if IS_POOLED else {}
# Connection arguments for frameworks, by dialect.
OPTIONS: dict[str, dict[str, Any]] = {
    "postgresql": PSYCOPG,
    "mysql": {},
    "sqlite": {"timeout": 60},
}
KINDS = {
    plumeria.LockLost: "lost",
    TokenRegressed: "regressed",
    UnsafeTransaction: "unsafe",
}


async def done(result: Any) -> Any:
    """The result of a blocking or an asynchronous call."""
    return await result if inspect.isawaitable(result) else result


@contextlib.asynccontextmanager
async def entered(manager: Any) -> AsyncIterator[Any]:
    """Enters a blocking or an asynchronous context manager."""
    async with contextlib.AsyncExitStack() as stack:
        if hasattr(manager, "__aenter__"):
            yield await stack.enter_async_context(manager)
        else:
            yield stack.enter_context(manager)


class Adapter:
    """A DB-API connection. Each method can be blocking or asynchronous."""

    db: Any
    # The object that `fenced` passed to the running block, if statements must go
    # through it.
    tx: Any = None

    def __init__(self, name: str) -> None:
        self.name = name

    def connect(self) -> Any:
        if self.name == "sqlite3":
            return import_module("sqlite3").connect(PARTS.path, timeout=60)
        if self.name == "psycopg2":
            return import_module("psycopg2").connect(URL)
        if self.name == "psycopg":
            return import_module("psycopg").connect(URL, **PSYCOPG)
        if self.name == "psycopg_async":
            return import_module("psycopg").AsyncConnection.connect(URL, **PSYCOPG)
        driver = import_module("MySQLdb" if self.name == "mysqlclient" else "pymysql")
        return driver.connect(
            host=PARTS.hostname, port=PARTS.port, user=PARTS.username, database="bank"
        )

    async def isolate(self, level: str) -> None:
        if PARTS.scheme == "mysql":
            await self.sql(f"SET SESSION TRANSACTION ISOLATION LEVEL {level}")
        elif self.name == "psycopg2":
            self.db.set_session(isolation_level=level)
        else:
            levels = import_module("psycopg").IsolationLevel
            db = self.db.cursor().connection
            await done(db.set_isolation_level(levels[level.replace(" ", "_")]))

    async def sql(self, statement: str) -> Any:
        cursor = (self.tx or self.db).cursor()
        await done(cursor.execute(statement))
        return (await done(cursor.fetchall()))[0][0] if cursor.description else None

    async def read(self) -> Any:
        return await self.sql("SELECT balance FROM accounts WHERE id = 7")

    async def write(self, balance: str) -> None:
        await self.sql(f"UPDATE accounts SET balance = {balance} WHERE id = 7")

    async def traffic(self) -> None:
        """A single connection has no pool."""

    async def enclose(self) -> None:
        """The next statement opens a transaction."""

    async def finish(self, verb: str) -> None:
        await done(getattr(self.tx or self.db, verb)())

    def transaction(self) -> Any:
        """The context manager of a plain or nested transaction."""
        return getattr(self.tx or self.db, "transaction", self._commit_or_roll_back)()

    @contextlib.contextmanager
    def _commit_or_roll_back(self) -> Iterator[None]:
        try:
            yield
            self.db.commit()
        finally:
            self.db.rollback()

    def prepare(self, statement: str) -> Any:
        return partial((self.tx or self.db).cursor().execute, statement)

    def stream(self, query: str) -> Any:
        cursor = (self.tx or self.db).cursor()
        if self.name in ("psycopg", "psycopg_async"):
            return cursor.stream(query)
        cursor.execute(query)
        return cursor


class Asyncpg(Adapter):
    async def prepare(self, statement: str) -> Any:
        return (await (self.tx or self.db).prepare(statement)).fetch

    def stream(self, query: str) -> Any:
        return (self.tx or self.db).cursor(query, prefetch=1000)

    def connect(self) -> Any:
        size = 0 if IS_POOLED else 100
        return import_module("asyncpg").connect(URL, statement_cache_size=size)

    async def isolate(self, level: str) -> None:
        await self.sql(f"SET default_transaction_isolation = '{level}'")

    async def sql(self, statement: str) -> Any:
        if not statement.startswith("SELECT"):
            await (self.tx or self.db).execute(statement)
            return None
        # PgBouncer could otherwise prepare and run it on different connections.
        async with self.db.transaction() if IS_POOLED else contextlib.nullcontext():
            return await (self.tx or self.db).fetchval(statement)

    async def enclose(self) -> None:
        await self.sql("BEGIN")

    async def finish(self, verb: str) -> None:
        await self.sql(verb)


class Django(Adapter):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        import django
        from django.conf import settings
        from django.db import models

        # The event loop has only one task.
        os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"
        database = {
            "ENGINE": "django.db.backends." + PARTS.scheme.replace("sqlite", "sqlite3"),
            "HOST": PARTS.hostname,
            "PORT": PARTS.port,
            "USER": PARTS.username,
            "NAME": PARTS.path[1:] if PARTS.port else PARTS.path,
            "OPTIONS": OPTIONS[PARTS.scheme],
        }
        settings.configure(DATABASES={"default": database})
        django.setup()

        class Account(models.Model):
            balance = models.BigIntegerField()

            class Meta:
                app_label, db_table = "bank", "accounts"

        self.account = Account
        self.enclosing: Any = None

    def connect(self) -> Any:
        return import_module("django.db").connection

    def transaction(self) -> Any:
        return import_module("django.db.transaction").atomic()

    async def read(self) -> Any:
        return self.account.objects.get(id=7).balance

    async def write(self, balance: str) -> None:
        self.account(id=7, balance=int(balance)).save()

    async def enclose(self) -> None:
        self.enclosing = import_module("django.db.transaction").atomic()
        self.enclosing.__enter__()

    async def finish(self, verb: str) -> None:
        if not self.enclosing:
            return await super().finish(verb)
        self.db.set_rollback(verb == "rollback")
        self.enclosing.__exit__(None, None, None)
        self.enclosing = None


class Core(Adapter):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        import sqlalchemy
        from sqlalchemy.ext.asyncio import create_async_engine

        drivers = {"postgresql": "psycopg", "mysql": "pymysql", "sqlite": "pysqlite"}
        if sqlalchemy.__version__.startswith("1."):
            drivers["postgresql"] = "psycopg2"
        create: Any = sqlalchemy.create_engine
        if "async" in name:
            create, drivers["sqlite"] = create_async_engine, "aiosqlite"
            # SQLAlchemy names the prepared statements of asyncpg.
            drivers["postgresql"] = "psycopg" if IS_POOLED else "asyncpg"
        url = URL.replace(":", f"+{drivers[PARTS.scheme]}:", 1).replace("///", "////")
        self.engine = create(url, connect_args=OPTIONS[PARTS.scheme], future=True)

    def connect(self) -> Any:
        return self.engine.connect()

    async def begin_test(self) -> None:
        self.db.begin()
        rolled_back(self.db)

    def transaction(self) -> Any:
        db = self.tx or self.db
        return db.begin_nested() if db.in_transaction() else db.begin()

    def prepare(self, statement: str) -> Any:
        text = import_module("sqlalchemy").text(statement)
        return partial((self.tx or self.db).execute, text)

    def stream(self, query: str) -> Any:
        db, text = self.tx or self.db, import_module("sqlalchemy").text(query)
        return getattr(db, "stream", db.execute)(text.execution_options(yield_per=1000))

    async def isolate(self, level: str) -> None:
        self.db.execution_options(isolation_level=level)

    async def traffic(self) -> None:
        for db in [await done(self.engine.connect()) for _ in range(10)]:
            await done(db.exec_driver_sql("SELECT 1"))
            await done(db.close())

    async def sql(self, statement: str) -> Any:
        text = import_module("sqlalchemy").text(statement)
        result = await done((self.tx or self.db).execute(text))
        return result.scalar() if result.returns_rows else None


class Session(Core):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        from sqlalchemy import BigInteger, Column, Integer, orm

        class Account(orm.declarative_base()):
            __tablename__ = "accounts"
            id = Column(Integer, primary_key=True)
            balance = Column(BigInteger)

        self.account = Account
        self.test_connection: Any = None

    def connect(self) -> Any:
        return self.session(self.engine)

    def session(self, bind: Any) -> Any:
        from sqlalchemy import orm
        from sqlalchemy.ext.asyncio import AsyncSession

        kind = AsyncSession if "async" in self.name else orm.Session
        return kind(bind, expire_on_commit=False)

    async def begin_test(self) -> None:
        self.test_connection = await done(self.engine.connect())
        await done(self.test_connection.begin())
        rolled_back(self.test_connection)
        self.db = self.session(self.test_connection)

    async def finish(self, verb: str) -> None:
        if not self.test_connection:
            return await super().finish(verb)
        await done(self.test_connection.close())
        self.test_connection, self.db = None, self.connect()

    async def isolate(self, level: str) -> None:
        engine = getattr(self.engine, "sync_engine", self.engine)
        session = getattr(self.db, "sync_session", self.db)
        session.bind = engine.execution_options(isolation_level=level)

    async def read(self) -> Any:
        # The session keeps an object only while the application holds a reference to
        # it.
        self.loaded = await done(self.db.get(self.account, 7))
        return self.loaded.balance

    async def write(self, balance: str) -> None:
        await self.read()
        self.loaded.balance = int(balance)


class Tortoise(Adapter):
    def transaction(self) -> Any:
        return import_module("tortoise.transactions").in_transaction()

    def prepare(self, statement: str) -> Any:
        return partial(self.connections.get("default").execute_query, statement)

    async def connect(self) -> Any:
        import tortoise

        url = URL.replace("postgresql:", "asyncpg:")
        url += "?statement_cache_size=0" if IS_POOLED else ""
        url += "?busy_timeout=60000&journal_mode=DELETE" if not PARTS.port else ""
        models = {"bank": ["tortoise_models"]}
        await tortoise.Tortoise.init(db_url=url, modules=models)
        self.account, self.enclosing = import_module("tortoise_models").Account, None
        self.connections = tortoise.connections
        return self.connections.get("default")

    async def isolate(self, level: str) -> None:
        if PARTS.scheme == "mysql":
            await self.sql(f"SET SESSION TRANSACTION ISOLATION LEVEL {level}")
        elif self.db.server_settings.get("default_transaction_isolation") != level:
            # The pool resets all other settings after each use.
            self.db.server_settings["default_transaction_isolation"] = level
            await self.db.close()

    async def traffic(self) -> None:
        await asyncio.gather(*(self.db.execute_query("SELECT 1") for _ in range(10)))

    async def sql(self, statement: str) -> None:
        await self.connections.get("default").execute_query(statement)

    async def read(self) -> Any:
        return (await self.account.get(id=7)).balance

    async def write(self, balance: str) -> None:
        await self.account.filter(id=7).update(balance=int(balance))

    async def enclose(self) -> None:
        self.enclosing = import_module("tortoise.transactions").in_transaction()
        await self.enclosing.__aenter__()

    async def finish(self, verb: str) -> None:
        await getattr(self.connections.get("default"), verb)()
        if self.enclosing:
            await self.enclosing.__aexit__(None, None, None)
            self.enclosing = None


ADAPTERS = {
    "asyncpg": Asyncpg,
    "django": Django,
    "sqlalchemy": Session,
    "sqlalchemy_async": Session,
    "sqlalchemy_core": Core,
    "tortoise_async": Tortoise,
}


class Interpreter:
    def __init__(self, name: str) -> None:
        self.adapter = ADAPTERS.get(name, Adapter)(name)
        self.is_async = "async" in name
        self.client, self.strict = plumeria.Client(), plumeria.Client(strict=True)
        self.lock = contextlib.ExitStack()
        self.abandoned: list[asyncio.Task[None]] = []
        # The garbage collector would otherwise finalize these tasks and cursors.
        self.unfinished: list[object] = []

    async def serve(self) -> None:
        for line in sys.stdin:
            try:
                await self.answer(line)
            except (Exception, asyncio.CancelledError, KeyboardInterrupt) as error:
                kind = next((KINDS[k] for k in KINDS if isinstance(error, k)), "other")
                print("error", kind, *repr(error).split(), flush=True)

    async def answer(self, line: str) -> None:
        verb, _, argument = line.strip().partition(" ")
        adapter, value = self.adapter, ""
        match verb:
            case "reset":
                with contextlib.suppress(Exception):
                    await done(adapter.db.close())
                adapter.db = await done(adapter.connect())
            case "lock":
                self.held = self.lock.enter_context(self.client.lock(argument))
            case "strict":
                self.held = self.lock.enter_context(self.strict.lock(argument))
            case "unlock":
                with contextlib.suppress(plumeria.LockLost):
                    self.lock.close()
            case "begin":
                await self.call(argument.upper(), self.held)
            case "set":
                first, second = f"{argument}/a", f"{argument}/b"
                with self.client.lock_all([first], shared=[second]) as locks:
                    await self.call("", *locks.values())
            case "all":
                with self.client.lock_all(argument.split()) as locks:
                    await self.call("", *reversed(list(locks.values())))
            case "permit":
                with self.client.semaphore(argument, 1) as permit:
                    await self.call("", permit)
            case "create" if self.is_async:
                await create_table_async(adapter.db, schema=argument or None)
            case "create":
                create_table(adapter.db, schema=argument or None)
            case "test":
                await adapter.begin_test()
            case "plain" | "nest":
                with contextlib.suppress(*[Exception] if verb == "nest" else []):
                    async with entered(adapter.transaction()):
                        await self.block()
            case "start":
                self.unfinished.append(asyncio.create_task(adapter.sql(argument)))
            case "branch" | "copy":
                began = asyncio.Event()
                stalled = self.stall(verb, argument, began)
                self.unfinished.append(asyncio.create_task(stalled))
                await began.wait()
            case "keep":
                self.kept = await done(adapter.prepare(argument))
            case "kept":
                await done(self.kept())
            case "stream" if self.is_async:
                value = sum([n async for (n,) in await self.stream(argument)])
            case "stream":
                value = sum(n for (n,) in adapter.stream(argument))
            case "cursor":
                self.unfinished.append(rows := await self.stream(argument))
                await done(anext(rows) if self.is_async else next(rows))
            case "read":
                value = await adapter.read()
            case "write":
                await adapter.write(argument)
            case "sql":
                await adapter.sql(argument)
            case "try":
                with contextlib.suppress(Exception):
                    await adapter.sql(argument)
            case "commit" | "rollback":
                await adapter.finish(verb)
            case "enclose":
                await adapter.enclose()
            case "traffic":
                await adapter.traffic()
            case "abandon" if self.is_async:
                self.abandoned = [asyncio.create_task(self.repeat(argument))]
                await asyncio.sleep(0)
                raise ValueError("thrown")
            case "throw" | "abandon":
                raise ValueError("thrown")
            case "cancel" if self.is_async and (task := asyncio.current_task()):
                task.cancel()
                await asyncio.Event().wait()
            case "cancel":
                raise KeyboardInterrupt
            case _:
                sys.exit(f"unknown command: {line}")
        print("ok", value, flush=True)

    async def call(self, level: str, *locks: Any) -> None:
        if level:
            await self.adapter.isolate(level)
        if self.is_async:
            try:
                async with fenced(self.adapter.db, *locks) as self.adapter.tx:
                    await self.block()
            finally:
                while self.abandoned:
                    await self.abandoned.pop()
                self.adapter.tx = None
        else:
            with fenced(self.adapter.db, *locks):
                await self.block()

    async def stream(self, query: str) -> Any:
        rows = self.adapter.stream(query)
        rows = await rows if inspect.iscoroutine(rows) else rows
        return aiter(rows) if self.is_async else iter(rows)

    async def stall(self, verb: str, statement: str, began: asyncio.Event) -> None:
        async def source() -> AsyncIterator[bytes]:
            began.set()
            yield await asyncio.Future()

        tx = self.adapter.tx or self.adapter.db
        if verb == "branch":
            async with self.adapter.transaction():
                await self.adapter.sql(statement)
                await anext(source())
        elif self.adapter.name == "asyncpg":
            await tx.copy_to_table("numbers", source=source())
        else:
            async with entered(tx.cursor().copy(statement)):
                await anext(source())

    async def repeat(self, statement: str) -> None:
        for _ in range(5):
            with contextlib.suppress(Exception):
                await self.adapter.sql(statement)
            await asyncio.sleep(0.02)

    async def block(self) -> None:
        print("ok", flush=True)
        while (line := await asyncio.to_thread(sys.stdin.readline)) != "end\n":
            await self.answer(line)


if __name__ == "__main__":
    asyncio.run(Interpreter(sys.argv[1]).serve())
