"""The fence table: its creation, its conflicts, and the maintenance described in the
guide.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import asyncpg
import psycopg
import pymysql
import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine

import plumeria
from holders import block
from plumeria.sql import create_table, create_table_async, fenced
from servers import TIMEOUT, until
from stores import Sql
from test_helper import Paused, on, passes, url

TABLES = "SELECT schemaname FROM pg_tables WHERE tablename = 'plumeria_fences'"
BLOCKED = "SELECT 1 FROM pg_locks WHERE NOT granted"


@pytest.fixture
def roles(store: Sql) -> Iterator[list[Any]]:
    """Connections for the roles Ada and bob, which have their own schemas."""
    connections = []
    for role in ('"Ada"', "bob"):
        store.run(f"CREATE ROLE {role}; CREATE SCHEMA AUTHORIZATION {role}")
        connections.append(store.connect(autocommit=True))
        connections[-1].execute(f"SET ROLE {role}")
    yield connections
    for connection in connections:
        connection.close()
    store.run('DROP OWNED BY "Ada", bob CASCADE; DROP ROLE "Ada", bob')


@on("postgresql")
def test_a_second_role_gets_no_second_table_even_in_a_race(
    store: Sql, roles: list[Any]
) -> None:
    ada, bob = roles
    with ThreadPoolExecutor() as pool, ada.transaction():
        create_table(ada)
        racing = pool.submit(create_table, bob)
        until(lambda: store.run(BLOCKED) or racing.done(), "the second role")
    for attempt in (racing.result, lambda: create_table(bob)):
        with pytest.raises(psycopg.Error, match='schema "Ada".*search_path'):
            attempt()
    assert store.run(TABLES) == [("Ada",)]


@on("postgresql")
def test_tenants_name_their_schemas(store: Sql, roles: list[Any]) -> None:
    for db, schema, token in zip(roles, ("Ada", "bob"), (34, 33), strict=True):
        create_table(db, schema=schema)
        create_table(db)
        with fenced(db, Paused(token)):
            assert store.run("SELECT seen FROM plumeria_fences", db) == [(token,)]
    with pytest.raises(plumeria.InvalidArgument, match="letters"):
        create_table(store.admin, schema='a"b')


@on("postgresql")
def test_a_visible_table_needs_no_privilege_and_is_not_duplicated(
    store: Sql, roles: list[Any]
) -> None:
    create_table(store.admin)
    store.run("DROP SCHEMA bob")
    for db in roles:
        create_table(db)
    assert store.run(TABLES) == [("public",)]


@on("mysql")
def test_an_existing_table_needs_no_privilege_in_mysql(store: Sql) -> None:
    store.run("CREATE USER IF NOT EXISTS app")
    store.run("GRANT SELECT, INSERT, UPDATE ON bank.* TO app")
    db = store.closes(pymysql.connect(**store.address | {"user": "app"}))
    with pytest.raises(pymysql.Error, match="CREATE command denied"):
        create_table(db)
    db.rollback()
    create_table(store.admin)
    create_table(db)
    db.commit()
    assert passes(db, Paused(33))


@on("postgresql")
@pytest.mark.parametrize("driver", ["asyncpg", "psycopg", "sqlalchemy"])
def test_an_asynchronous_connection_creates_the_table(store: Sql, driver: str) -> None:
    engine = create_async_engine(url(store), poolclass=NullPool)
    connect = {
        "asyncpg": lambda: asyncpg.connect(store.url),
        "psycopg": lambda: psycopg.AsyncConnection.connect(store.url),
        "sqlalchemy": engine.connect,
    }

    async def create() -> None:
        db = await connect[driver]()
        await create_table_async(db)
        await db.close()

    asyncio.run(create())
    assert store.run(TABLES) == [("public",)]


@on("postgresql")
def test_serializable_transactions_under_different_locks_do_not_conflict(
    store: Sql,
) -> None:
    create_table(store.admin)
    first, second = store.connect(), store.connect()
    assert passes(first, Paused(1, "a"), Paused(1, "b"))
    store.run("ANALYZE plumeria_fences")
    first.isolation_level = second.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    with fenced(first, Paused(3, "a")), fenced(second, Paused(3, "b")):
        pass
    assert store.run("SELECT seen FROM plumeria_fences") == [(3,), (3,)]


@on("postgresql")
def test_a_pruned_table_still_refuses_stale_tokens(store: Sql) -> None:
    create_table(store.admin)
    db = store.connect()
    assert passes(db, Paused(34, "old"), Paused(50, "held"), Paused(60, "new"))
    # A lower floor in a later run must not undo the first one.
    for floor in ("50", "10"):
        store.run(block("Prune the table", "sql").replace(":floor", floor))
    assert store.run("SELECT seen FROM plumeria_fences ORDER BY seen") == [(50,), (60,)]
    for shared in (False, True):
        with (
            pytest.raises(psycopg.errors.CheckViolation),
            fenced(db, Paused(33, "old", shared)),
        ):
            pytest.fail("the stale holder has passed")
    assert not passes(db, Paused(59, "new"))
    assert passes(db, Paused(50, "held"), Paused(61, "old"))


@on("postgresql")
def test_the_guides_query_terminates_only_a_holder_paused_in_copy(
    store: Sql,
) -> None:
    create_table(store.admin)
    paused, waiting, unrelated = (store.connect() for _ in range(3))
    store.balance(unrelated)
    query = block("Paused transactions", "sql")
    with (
        ThreadPoolExecutor() as pool,
        pytest.raises(psycopg.OperationalError),
        fenced(paused, Paused(33)),
        paused.cursor().copy("COPY accounts FROM STDIN") as copy,
    ):
        copy.write_row((8, 0))
        later = pool.submit(passes, waiting, Paused(34))
        until(lambda: store.run(BLOCKED), "the wait of the later holder")
        assert store.run(query.replace("1 minute", "1 hour")) == []
        assert store.run(query.replace("1 minute", "0 seconds")) == [(True,)]
        later.exception(TIMEOUT)
    assert later.result()
    assert store.run("SELECT id FROM accounts", unrelated) == [(7,)]


@on("postgresql")
def test_a_tenants_table_survives_a_race_and_then_needs_no_privilege(
    store: Sql, roles: list[Any]
) -> None:
    ada, bob = roles
    with ThreadPoolExecutor() as pool, ada.transaction():
        create_table(ada, schema="Ada")
        racing = pool.submit(create_table, store.connect(True), schema="Ada")
        until(lambda: store.run(BLOCKED), "the second worker")
    racing.result()
    store.run('GRANT USAGE ON SCHEMA "Ada" TO bob')
    create_table(bob, schema="Ada")
    assert store.run(TABLES) == [("Ada",)]
