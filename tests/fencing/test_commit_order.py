"""Django and SQLAlchemy transactions that commit after their lock is released."""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import pytest
from psycopg.sql import SQL
from sqlalchemy import create_engine, orm, select, text
from sqlalchemy.ext import asyncio as async_orm

import plumeria
from holders import ROOT
from plumeria import _mistakes
from plumeria.sql import UnsafeTransaction, create_table, fenced
from servers import LockCluster, clean_environment
from stores import Sql
from test_helper import Account, on, on_mysql, url

type Sessions = orm.sessionmaker[orm.Session]
type Program = Callable[[Sessions, Any], None]

on_three = on("postgresql", "mariadb", "sqlite")


@on_three
def test_django(store: Sql, cluster: LockCluster) -> None:
    variables = clean_environment(
        DATABASE_URL=store.url, LOCK_ENDPOINTS=cluster.endpoints
    )
    program = ROOT / "tests/fencing/applications/django_commit_order.py"
    subprocess.run([sys.executable, program], env=variables, check=True)


FROZEN_CONNECTION = """
import gc, sys, django.db, django.conf, plumeria, pytest
from plumeria.sql import UnsafeTransaction

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(DATABASES={"default": database})
cursor = django.db.connection.cursor()
gc.freeze()
with plumeria.Client() as client, pytest.raises(UnsafeTransaction):
    cursor.execute("CREATE TABLE t (x)")
    with django.db.transaction.atomic(), client.lock(sys.argv[1]):
        cursor.execute("INSERT INTO t VALUES (1)")
"""
NO_SETTINGS = """
import sys, django.db.backends.base.base, plumeria

with plumeria.Client() as client, client.lock(sys.argv[1]):
    pass
"""


@pytest.mark.parametrize(
    "program", [FROZEN_CONNECTION, NO_SETTINGS], ids=["frozen", "no settings"]
)
def test_the_hooks_are_installed_whatever_state_django_is_in(
    cluster: LockCluster, name: str, program: str
) -> None:
    variables = clean_environment(LOCK_ENDPOINTS=cluster.endpoints)
    subprocess.run([sys.executable, "-c", program, name], env=variables, check=True)


@pytest.fixture
def sessions(store: Sql) -> Iterator[Sessions]:
    """The pool has one connection, so a leftover transaction would be committed."""
    create_table(store.admin)
    engine = create_engine(url(store), pool_size=1)
    yield orm.sessionmaker(engine)
    engine.dispose()


@pytest.fixture
def strict(cluster: LockCluster) -> Iterator[plumeria.Client]:
    with plumeria.Client(cluster.endpoints, strict=True) as client:
        yield client


@pytest.fixture
def warnings(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> Callable[[], list[str]]:
    monkeypatch.setattr(_mistakes, "_warned", {})
    return lambda: [it for it in caplog.messages if "release-before-commit" in it]


def deposit(session: orm.Session) -> None:
    session.get(Account, 7).balance += 1


def flushes_at_the_commit(sessions: Sessions, lock: Any) -> None:
    with sessions.begin() as session, lock:
        deposit(session)


def flushes_under_the_lock(sessions: Sessions, lock: Any) -> None:
    with sessions() as session:
        lock.acquire()
        deposit(session)
        session.flush()
        lock.release()
        session.commit()


def uses_core(sessions: Sessions, lock: Any) -> None:
    with sessions.kw["bind"].begin() as connection, lock:
        connection.execute(text("UPDATE accounts SET balance = 101"))


@on_three
@pytest.mark.parametrize(
    "program", [flushes_at_the_commit, flushes_under_the_lock, uses_core]
)
def test_a_late_commit_warns_and_a_strict_client_rolls_it_back(
    store: Sql,
    sessions: Sessions,
    client: plumeria.Client,
    strict: plumeria.Client,
    name: str,
    warnings: Callable[[], list[str]],
    program: Program,
) -> None:
    for lock in (
        strict.lock(name),
        strict.rlock(name),
        strict.lock_all([name]),
        strict.semaphore(name, 1),
    ):
        with pytest.raises(UnsafeTransaction, match="fenced"):
            program(sessions, lock)
        with sessions.begin() as session:
            assert session.get(Account, 7).balance == 100
    program(sessions, client.lock(name))
    (warning,) = warnings()
    assert "fenced" in warning and store.balance() == 101


@on("postgresql")
def test_a_job_and_a_cached_lock_after_a_long_loop_are_checked(
    sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    with pytest.raises(UnsafeTransaction), sessions.begin() as session:
        strict.run_once(name, lambda run: deposit(session), period=3600)
    lock = strict.lock(name, cache=True)
    for _ in range(1000):
        with lock:
            pass
    with pytest.raises(UnsafeTransaction):
        flushes_at_the_commit(sessions, lock)


def commits_inside(sessions: Sessions, lock: Any) -> None:
    with lock, sessions.begin() as session:
        deposit(session)


def uses_a_fence(sessions: Sessions, lock: Any) -> None:
    with sessions() as session, lock as held, fenced(session, held):
        deposit(session)


def reloads_after_its_commit(sessions: Sessions, lock: Any) -> None:
    with sessions() as session:
        with lock:
            deposit(session)
            session.commit()
            assert session.get(Account, 7).balance == 101
        session.execute(text("DELETE FROM plumeria_fences"))
        session.commit()


def locks_something_else(sessions: Sessions, lock: Any) -> None:
    with sessions.begin() as session:
        deposit(session)
        session.flush()
        with lock:
            pass


def rolls_back(sessions: Sessions, lock: Any) -> None:
    with sessions() as session:
        with lock:
            deposit(session)
            session.flush()
        session.rollback()
        deposit(session)
        session.commit()


def rolls_back_to_a_savepoint(sessions: Sessions, lock: Any) -> None:
    with sessions.begin() as session:
        deposit(session)
        with contextlib.suppress(KeyError), session.begin_nested(), lock:
            session.execute(text("UPDATE accounts SET balance = 0"))
            raise KeyError


def uses_autocommit(sessions: Sessions, lock: Any) -> None:
    with sessions.kw["bind"].connect() as connection:
        connection.execution_options(isolation_level="AUTOCOMMIT")
        with lock:
            connection.execute(text("UPDATE accounts SET balance = 101"))
        connection.commit()


def commits_on_another_thread(sessions: Sessions, lock: Any) -> None:
    with lock, sessions() as session, ThreadPoolExecutor() as pool:
        deposit(session)
        session.flush()
        pool.submit(session.commit).result()


def locks_the_row_after_an_earlier_read(sessions: Sessions, lock: Any) -> None:
    with sessions() as session:
        session.scalar(select(Account.balance))
        with lock:
            session.get(Account, 7, with_for_update=True).balance += 1
            session.commit()


@on_three
@pytest.mark.parametrize(
    "program",
    [
        commits_inside,
        uses_a_fence,
        reloads_after_its_commit,
        locks_something_else,
        rolls_back,
        rolls_back_to_a_savepoint,
        uses_autocommit,
        commits_on_another_thread,
        locks_the_row_after_an_earlier_read,
    ],
)
def test_a_strict_client_accepts_a_correct_program(
    store: Sql, sessions: Sessions, strict: plumeria.Client, name: str, program: Program
) -> None:
    program(sessions, strict.rlock(name))
    assert store.balance() == 101


@on("sqlite")
def test_a_first_savepoint_commits_by_itself_in_sqlite(
    store: Sql, sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    with sessions.begin() as session, strict.lock(name), session.begin_nested():
        deposit(session)
    assert store.balance() == 101


@on("postgresql")
def test_a_loop_may_reload_a_row_before_it_locks_the_next_one(
    store: Sql, sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    store.run("INSERT INTO accounts VALUES (8, 100)")
    with sessions() as session:
        for number in (7, 8):
            with strict.lock(f"{name}/{number}"):
                session.get(Account, number).balance += 1
                session.commit()
                assert session.get(Account, number).balance == 101


@on_mysql
def test_a_snapshot_that_is_older_than_the_lock_is_reported(
    store: Sql, sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    def run(**options: str) -> None:
        with sessions() as session:
            session.connection(execution_options=options)
            session.execute(text("SET @unrelated = 1"))
            session.scalar(select(Account.id))
            with strict.lock(name):
                deposit(session)
                session.commit()

    run(isolation_level="READ COMMITTED")
    with pytest.raises(UnsafeTransaction, match="snapshot is older.*fenced"):
        run()
    assert store.balance() == 101


@on_mysql
def test_a_snapshot_may_begin_in_another_task_or_thread(
    store: Sql, sessions: Sessions, cluster: LockCluster, name: str
) -> None:
    first_read = select(Account.id)

    async def main() -> None:
        engine = async_orm.create_async_engine(url(store).replace("pymysql", "asyncmy"))
        async with plumeria.AsyncClient(cluster.endpoints, strict=True) as client:
            async with client.lock(name), async_orm.AsyncSession(engine) as session:
                await asyncio.gather(session.scalar(first_read))
                await session.run_sync(deposit)
                await session.commit()
        await engine.dispose()

    asyncio.run(main())
    with plumeria.Client(cluster.endpoints, strict=True) as client:
        with client.lock(name), sessions.begin() as session:
            with ThreadPoolExecutor() as pool:
                pool.submit(session.scalar, first_read).result()
            deposit(session)
    assert store.balance() == 102


@on("postgresql", "mariadb")
def test_another_task_does_not_rely_on_a_blocking_lock(
    store: Sql, sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    async def unrelated(step: asyncio.Barrier) -> None:
        with sessions.begin() as session:
            session.scalar(select(Account.id))
            await step.wait()
            await step.wait()
            deposit(session)
            session.flush()
            await step.wait()
            await step.wait()

    async def main() -> None:
        step = asyncio.Barrier(2)
        # Both tasks inherit whatever this acquisition leaves in the context.
        with strict.lock(name):
            pass
        task = asyncio.create_task(unrelated(step))
        await step.wait()
        with strict.lock(name):
            await step.wait()
            await step.wait()
        await asyncio.gather(step.wait(), task)

    asyncio.run(main())
    assert store.balance() == 101


@on("postgresql", "mariadb")
def test_sql_need_not_be_a_string(
    store: Sql, sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    engine, update = sessions.kw["bind"], "UPDATE accounts SET balance = balance + 1"
    other = update.encode() if store.dialect == "mysql" else SQL(update) + SQL("")
    for lock in (contextlib.nullcontext(), strict.lock(name)):
        with lock, engine.begin() as connection:
            connection.exec_driver_sql(b"SELECT balance FROM accounts")
            connection.exec_driver_sql(other)
    with pytest.raises(UnsafeTransaction):
        with engine.begin() as connection, strict.lock(name):
            connection.exec_driver_sql(other)
    assert store.balance() == 102


@on("mariadb")
def test_the_driver_is_asked_about_autocommit_only_under_a_lock(
    sessions: Sessions, strict: plumeria.Client, name: str
) -> None:
    """mysql-connector sends a query for the answer."""
    dialect = sessions.kw["bind"].dialect
    with mock.patch.object(
        dialect, "detect_autocommit_setting", return_value=False, create=True
    ) as ask:
        with sessions.begin() as session:
            deposit(session)
        ask.assert_not_called()
        commits_inside(sessions, strict.lock(name))
        ask.assert_called_once()


@on("postgresql")
def test_an_async_session_is_checked_but_not_an_unrelated_task(
    store: Sql, cluster: LockCluster, name: str
) -> None:
    async def unrelated(sessions: Any, step: asyncio.Barrier) -> None:
        async with sessions.begin() as session:
            await session.execute(text("UPDATE accounts SET balance = 200"))
            await step.wait()
            await step.wait()

    async def main() -> None:
        engine = async_orm.create_async_engine(url(store).replace("psycopg", "asyncpg"))
        sessions, step = async_orm.async_sessionmaker(engine), asyncio.Barrier(2)
        async with plumeria.AsyncClient(cluster.endpoints, strict=True) as client:
            async with client.lock(name):
                task = asyncio.create_task(unrelated(sessions, step))
                await step.wait()
            await asyncio.gather(step.wait(), task)
            async with client.lock(name), sessions.begin() as session:
                await session.run_sync(deposit)
            for lock in (client.lock(name), client.semaphore(name, 1)):
                with pytest.raises(UnsafeTransaction, match="fenced"):
                    async with sessions.begin() as session, lock:
                        await session.run_sync(deposit)
        await engine.dispose()

    asyncio.run(main())
    assert store.balance() == 201
