"""Mistakes and faults around `plumeria.sql.fenced` that only Python can express."""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import asyncpg
import peewee
import psycopg
import pytest
from sqlalchemy import NullPool, orm
from sqlalchemy.ext import asyncio as async_orm

import plumeria
from holders import ROOT, block
from plumeria.sql import (
    Adapter,
    StaleToken,
    UnsafeTransaction,
    create_table,
    fenced,
)
from proxy import Gate, Proxy
from servers import TIMEOUT, LockCluster, clean_environment, until
from stores import Sql
from test_helper import Account, Paused, engine, enter, on, passes, url

CLEAR = "UPDATE accounts SET balance = 0"


@pytest.fixture(autouse=True)
def table(store: Sql) -> None:
    create_table(store.admin)


@on()
def test_an_unused_fence_refuses_token_0(store: Sql) -> None:
    for shared in (False, True):
        with pytest.raises(plumeria.LockLost, match="token was read"):
            enter(store.connect(), Paused(0, shared=shared))


@on("postgresql")
def test_a_holder_is_refused_although_a_later_reader_has_rolled_back(
    store: Sql, client: plumeria.Client, name: str
) -> None:
    proxy = store.closes(Proxy(store.admin.info.port))
    slow = store.closes(psycopg.connect(store.url, port=proxy.port))
    proxy.gate = Gate(0)
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(proxy.gate.opened.set)
        with client.lock(name) as held:
            late = pool.submit(enter, slow, held)
            assert proxy.gate.reached.wait(TIMEOUT)
        with client.lock(name) as held, pytest.raises(KeyError):
            with fenced(store.connect(), held):
                raise KeyError
    assert isinstance(late.exception(), plumeria.LockLost)


@on("sqlite")
def test_a_revoke_hook_passes_the_fence_only_while_it_runs(
    store: Sql, client: plumeria.Client, cluster: LockCluster, name: str
) -> None:
    db, passed = store.connect(), []

    def flush(revocation: plumeria.Revocation) -> None:
        with fenced(db, revocation):
            passed.append(revocation)

    with plumeria.Client(cluster.endpoints.split(","), on_revoke=flush) as caching:
        with caching.lock(name):
            pass
        with client.lock(name), pytest.raises(plumeria.LockLost, match="revoke hook"):
            enter(db, *passed)


@on()
def test_each_of_several_locks_has_its_row(store: Sql) -> None:
    db = store.connect()
    enter(db, Paused(34, "b"), Paused(34, "a"), Paused(34, "c"))
    assert not any(passes(db, Paused(33, name)) for name in "abc")
    with pytest.raises(StaleToken):
        enter(db, Paused(35, "a"), Paused(33, "c"))
    assert passes(db, Paused(34, "a"))


@on()
def test_autocommit_is_off_only_in_the_block(store: Sql) -> None:
    db = store.connect(autocommit=True)
    with (
        pytest.raises(UnsafeTransaction, match="remove the commit"),
        fenced(db, Paused(33)),
    ):
        store.run("COMMIT", db)
        store.run("UPDATE accounts SET balance = 1", db)
    with fenced(db, Paused(33)):
        store.run("UPDATE accounts SET balance = balance + 1", db)
    store.run("UPDATE accounts SET balance = balance + 1", db)
    assert store.balance() == 102


@on("mysql", "mariadb")
def test_an_insert_after_truncate_does_not_commit(store: Sql) -> None:
    db = store.connect(autocommit=True)
    with pytest.raises(UnsafeTransaction, match="DDL"), fenced(db, Paused(33)):
        store.run("TRUNCATE accounts", db)
        store.run("INSERT INTO accounts VALUES (7, 1)", db)
    assert store.run("SELECT * FROM accounts") == []


@on()
def test_no_savepoint_or_fenced_block_can_precede_the_fence(store: Sql) -> None:
    db = store.connect()
    with fenced(db, Paused(33)), pytest.raises(UnsafeTransaction, match="outermost"):
        enter(db, Paused(33))
    with pytest.raises(UnsafeTransaction, match="outermost|remove the commit"):
        store.run("SAVEPOINT earlier", db)
        with fenced(db, Paused(33)):
            store.run("ROLLBACK TO SAVEPOINT earlier", db)


@on("postgresql")
def test_a_silent_psycopg_rollback_is_reported(store: Sql) -> None:
    async def roll_back() -> None:
        async with (
            await psycopg.AsyncConnection.connect(store.url) as db,
            fenced(db, Paused(33)),
        ):
            raise psycopg.Rollback

    with pytest.raises(UnsafeTransaction, match="rollback"):
        asyncio.run(roll_back())
    with (
        pytest.raises(UnsafeTransaction, match="rollback"),
        fenced(store.connect(), Paused(33)),
    ):
        raise psycopg.Rollback


@on("postgresql")
def test_errors_for_wrong_calls_suggest_the_right_call(store: Sql) -> None:
    db = store.connect()

    async def mix_up() -> None:
        async with asyncpg.create_pool(store.url, min_size=1) as pool:
            for wrong in (db, pool, orm.Session(engine(store))):
                with pytest.raises(TypeError, match="a single asynchronous connection"):
                    async with fenced(wrong, Paused(33)):
                        pass
            async with pool.acquire() as connection:
                with pytest.raises(TypeError, match="async with"):
                    enter(connection, Paused(33))

    asyncio.run(mix_up())
    with pytest.warns(RuntimeWarning, match="with fenced"):
        fenced(db, Paused(33))
    block = fenced(db, Paused(33))
    with block, pytest.raises(RuntimeError, match="again"), block:
        pass
    with db.pipeline(), pytest.raises(UnsafeTransaction, match="pipeline"):
        enter(db, Paused(33))


@on()
def test_sqlalchemy_is_refused_before_an_unsafe_block_runs(store: Sql) -> None:
    connection = store.closes(engine(store).connect())
    connection.begin()
    changed = store.closes(orm.Session(engine(store), expire_on_commit=False))
    account = changed.get(Account, 7)
    changed.commit()
    account.balance = 50
    unsafe = {
        "AUTOCOMMIT": orm.Session(engine(store, isolation_level="AUTOCOMMIT")),
        "outermost": orm.Session(connection),
        "outermost|modified objects": changed,
    }
    for message, session in unsafe.items():
        with (
            pytest.raises(UnsafeTransaction, match=message),
            fenced(session, Paused(33)),
        ):
            pytest.fail("the block has run")
    changed.commit()
    assert store.balance() == 50


@on("postgresql")
def test_scoped_sessions_and_asynchronous_connections_commit(store: Sql) -> None:
    async def work() -> None:
        pool = async_orm.create_async_engine(url(store), poolclass=NullPool)
        sessions = async_orm.async_sessionmaker(pool)
        scoped = async_orm.async_scoped_session(sessions, asyncio.current_task)
        async with (
            pool.connect() as db,
            fenced(db, Paused(33, "b")),
            fenced(scoped, Paused(33, "c")),
        ):
            (await scoped.get(Account, 7)).balance += 1

    enter(orm.scoped_session(orm.sessionmaker(engine(store))), Paused(33, "a"))
    asyncio.run(work())
    assert store.run("SELECT seen FROM plumeria_fences") == [(33,)] * 3
    assert store.balance() == 101


@on("postgresql")
@pytest.mark.parametrize(
    "connect",
    [asyncpg.connect, psycopg.AsyncConnection.connect],
    ids=["asyncpg", "psycopg"],
)
@pytest.mark.parametrize("steps", range(4))
def test_a_cancellation_in_any_statement_leaves_no_transaction(
    store: Sql, connect: Any, steps: int
) -> None:
    port = store.admin.info.port
    proxy = store.closes(Proxy(port))
    busy = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'cancelled' "
    busy += "AND state <> 'idle'"

    async def use(db: object) -> None:
        async with fenced(db, Paused(33)):
            pass

    async def cancel() -> None:
        address = store.url.replace(f":{port}/", f":{proxy.port}/")
        db = await connect(f"{address}?application_name=cancelled")
        await use(db)
        proxy.gate = Gate(steps)
        task = asyncio.create_task(use(db))
        assert await asyncio.to_thread(proxy.gate.reached.wait, TIMEOUT)
        task.cancel()
        proxy.gate.opened.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        await asyncio.to_thread(until, lambda: not store.run(busy), "the rollback")
        await db.close()

    asyncio.run(cancel())
    assert passes(store.connect(), Paused(34))


DJANGO = """
import pytest, unittest
from django.test import Client, TestCase
from django_bank import *
from plumeria.sql import UnsafeTransaction

urlpatterns.append(path("atomic", lambda request: deposit(request, 9)))

def post(number):
    with pytest.raises(UnsafeTransaction, match="non_atomic_requests"):
        Client().post("/atomic")
    assert Client().post(f"/deposits/{number}").status_code == 200

post(1)
with client.lock("accounts/7") as held:
    with pytest.raises(UnsafeTransaction, match="set_rollback"):
        with fenced(connection, held):
            transaction.set_rollback(True)

strict = plumeria.Client(strict=True, cache=True)

class InTestCase(TestCase):
    def test(self):
        with strict.lock("a"):
            pass
        post(2)
        assert Account.objects.get().balance == 102
        with strict.lock("accounts/7") as held, fenced(connection, held):
            Account.objects.get()

unittest.main()
"""


@on("postgresql")
def test_django_refuses_atomic_requests_but_not_a_test_case(
    store: Sql, cluster: LockCluster
) -> None:
    store.run("DROP TABLE IF EXISTS deposits")
    store.run("CREATE TABLE deposits (id INTEGER PRIMARY KEY)")
    variables = clean_environment(
        **store.variables, LOCK_ENDPOINTS=cluster.endpoints, LEASE_SECONDS="15"
    )
    directory = ROOT / "tests/fencing/applications"
    subprocess.run(
        [sys.executable, "-c", DJANGO], cwd=directory, env=variables, check=True
    )
    assert store.balance() == 101


@on("postgresql")
def test_a_session_cannot_route_statements_around_the_fence(store: Sql) -> None:
    default, other = engine(store), engine(store)

    class Routing(orm.Session):
        def get_bind(self, mapper: Any = None, **_: Any) -> Any:
            return other if mapper else default

    session = store.closes(Routing())
    with (
        pytest.raises(UnsafeTransaction, match="several binds"),
        fenced(session, Paused(33)),
    ):
        session.get(Account, 7).balance += 1
    with fenced(session, Paused(33)), session.begin_nested():
        session.connection()
    assert session.get(Account, 7).balance == 100


@on()
def test_the_sessions_of_a_connection_are_flushed(store: Sql) -> None:
    connection = store.closes(engine(store).connect())
    with orm.Session(connection) as session, fenced(connection, Paused(33)):
        session.get(Account, 7).balance += 1
    assert store.balance() == 101


@on("mysql", "mariadb")
def test_a_read_only_session_stays_read_only(store: Sql) -> None:
    db = store.connect(autocommit=True)
    store.run("SET SESSION TRANSACTION READ ONLY", db)
    for attempt in (lambda: enter(db, Paused(33)), lambda: store.run(CLEAR, db)):
        with pytest.raises(Exception, match="READ ONLY"):
            attempt()


@on("postgresql")
def test_an_adapter_works_and_a_wrong_one_fails_before_its_block(store: Sql) -> None:
    db = store.connect(autocommit=True)

    def run(_: object, statement: str, values: tuple[object, ...]) -> object:
        cursor = db.execute(statement, values)
        return cursor.fetchall() if cursor.description else cursor.rowcount

    adapter = Adapter("postgresql", db.transaction, run)
    create_table(adapter)
    with fenced(adapter, Paused(34)) as transaction:
        transaction.connection.execute(CLEAR)
        with pytest.raises(UnsafeTransaction, match="outermost"):
            enter(adapter, Paused(34))
    assert store.balance() == 0
    with pytest.raises(StaleToken):
        enter(adapter, Paused(33))
    for message, wrong in {
        "outside a transaction": Adapter("postgresql", contextlib.nullcontext, run),
        "list of rows": Adapter("postgresql", db.transaction, lambda *_: None),
        "must return a context manager": Adapter("postgresql", db.commit, run),
    }.items():
        with pytest.raises(Exception, match=message), fenced(wrong, Paused(34)):
            pytest.fail("the block has run")


@on("postgresql")
def test_a_block_that_uses_another_connection_gets_one_warning_per_lock(
    store: Sql,
) -> None:
    program = f"""
import psycopg, plumeria.sql, test_helper
db, other = (psycopg.connect("{store.url}", autocommit=True) for _ in range(2))
for name, connection in zip("abbc", (db, other, other, other)):
    with plumeria.sql.fenced(db, test_helper.Paused(33, name)):
        connection.execute("{CLEAR}")
"""
    command, directory = [sys.executable, "-c", program], ROOT / "tests/fencing"
    log = subprocess.run(command, cwd=directory, capture_output=True, text=True).stderr
    starts = [line.partition(" transaction did")[0] for line in log.splitlines()]
    assert starts == ["'b': the fenced", "'c': the fenced"], log


@on("postgresql")
def test_a_strict_client_accepts_correct_blocks_that_allow_no_table(
    store: Sql, cluster: LockCluster, name: str
) -> None:
    db, client = store.connect(), plumeria.Client(cluster.endpoints, strict=True)

    def duplicate() -> None:
        with contextlib.suppress(psycopg.IntegrityError), db.transaction():
            db.execute("INSERT INTO accounts VALUES (7, 0)")

    def run(work: Callable[[], object], *held: Any) -> None:
        with fenced(db, *held):
            work()

    with client:
        for work in (lambda: None, duplicate, lambda: db.execute("NOTIFY orders")):
            with client.lock(name, allow=["no-table"]) as held:
                run(work, held)
            with client.lock(name) as held:
                with pytest.raises(UnsafeTransaction, match=r'allow=\["no-table"\]'):
                    run(work, held)
        with client.semaphore(name, 1, allow=["no-table"]) as permit:
            enter(db, permit)
        with client.lock_all([name], allow=["no-table"]) as locks:
            enter(db, *locks.values())
        client.run_once(name, lambda it: enter(db, it), period=60, allow=["no-table"])


@on("postgresql")
@pytest.mark.parametrize("uses_tx", [True, False])
def test_a_failed_asyncpg_section_with_a_running_statement_leaves_no_transaction(
    store: Sql, uses_tx: bool
) -> None:
    async def fail() -> None:
        db = await asyncpg.connect(store.url)
        with pytest.raises(ZeroDivisionError):
            async with fenced(db, Paused(33)) as tx:
                await tx.execute(CLEAR)
                sleep = (tx if uses_tx else db).execute("SELECT pg_sleep(0.2)")
                running = asyncio.create_task(sleep)
                await asyncio.sleep(0)
                raise ZeroDivisionError
        await asyncio.gather(running, return_exceptions=True)
        assert not db.is_in_transaction() if uses_tx else db.is_closed()
        await db.close()

    asyncio.run(fail())
    assert store.balance() == 100


@on("postgresql")
def test_the_tx_of_a_session_is_a_container(store: Sql) -> None:
    async def load() -> None:
        pool = async_orm.create_async_engine(url(store))
        async with async_orm.AsyncSession(pool) as db, fenced(db, Paused(33)) as tx:
            account = await tx.get(Account, 7)
            assert account in tx and Account() not in tx and list(tx) == [account]
        await pool.dispose()

    asyncio.run(load())


@on("postgresql")
def test_a_cursor_is_rejected_after_its_section_ends(store: Sql) -> None:
    async def leak() -> None:
        connect = psycopg.AsyncConnection.connect
        async with await connect(store.url, autocommit=True) as db:
            async with fenced(db, Paused(33)) as tx, tx.cursor() as first:
                await first.execute("SELECT balance FROM accounts")
                assert [row async for row in first] == [(100,)]
                cursor = await tx.execute("SELECT 1")
                assert await anext(cursor) == (1,)
                lazy = tx.execute(CLEAR)
            for late in (lambda: cursor.execute(CLEAR), lambda: lazy):
                with pytest.raises(UnsafeTransaction, match="already ended"):
                    await late()

    asyncio.run(leak())
    assert store.balance() == 100


@on("sqlite")
@pytest.mark.parametrize("autocommit", [True, False])
def test_a_sqlite_adapter_needs_a_transaction(store: Sql, autocommit: bool) -> None:
    db = store.connect(autocommit)
    adapter = Adapter("sqlite", lambda: db, lambda _, *it: db.execute(*it).fetchall())
    refusal = pytest.raises(UnsafeTransaction, match="outside a transaction")
    with refusal if autocommit else contextlib.nullcontext():
        enter(adapter, Paused(34))


def open_with_peewee(store: Sql) -> peewee.Database:
    if store.dialect == "postgresql":
        return peewee.PostgresqlDatabase(store.url)
    if store.dialect == "mysql":
        return peewee.MySQLDatabase(**store.address)
    return peewee.SqliteDatabase(store.address)


@on()
def test_the_reference_adapter_fences_peewee_models(store: Sql) -> None:
    db = store.closes(open_with_peewee(store))
    names: dict[str, Any] = {"db": db}
    exec(block("Other libraries").replace("postgresql", store.dialect), names)
    adapter = names["adapter"]

    class Accounts(db.Model):
        balance = peewee.BigIntegerField()

    store.run("DROP TABLE plumeria_fences")
    create_table(adapter)
    with fenced(adapter, Paused(34)):
        Accounts.update(balance=90).execute()
    with pytest.raises(ZeroDivisionError), fenced(adapter, Paused(34)):
        Accounts.update(balance=0).execute()
        raise ZeroDivisionError
    with pytest.raises(StaleToken):
        enter(adapter, Paused(33))
    assert store.balance() == 90
