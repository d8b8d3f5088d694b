"""`fenced` in an application's tests: with a fake lock, and in a rolled-back test."""

import asyncio
from typing import Any

import pytest
from sqlalchemy import NullPool, orm, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import plumeria
from holders import block
from plumeria.sql import TokenRegressed, UnsafeTransaction, create_table, fenced
from plumeria.testing import FakeAsyncHeld, FakeHeld, rolled_back
from samples import samples
from test_helper import engine, on, url

DEPOSIT = text("UPDATE accounts SET balance = balance + 1")
BALANCE = text("SELECT balance FROM accounts")


@pytest.fixture(autouse=True)
def table(store):
    create_table(store.admin)


def deposit(db, held, then=lambda: None):
    with fenced(db, held):
        db.execute(DEPOSIT)
        then()


@on()
@pytest.mark.parametrize("mode", [None, "create_savepoint", "conditional_savepoint"])
def test_only_a_declared_transaction_encloses_a_fence(store, cluster, mode):
    client = store.closes(plumeria.Client(cluster.endpoints, strict=True))
    with engine(store).connect() as connection, client.lock("a") as held:
        db = orm.Session(connection, join_transaction_mode=mode) if mode else connection
        transaction = connection.begin()
        with pytest.raises(UnsafeTransaction, match="outermost"):
            deposit(db, held)
        rolled_back(connection)
        deposit(db, held), deposit(db, held)
        with pytest.raises(ZeroDivisionError):
            deposit(db, held, lambda: 1 / 0)
        with pytest.raises(UnsafeTransaction, match="outermost"):
            deposit(db, held, lambda: deposit(db, held))
        with pytest.raises(TokenRegressed, match="without a token"):
            deposit(db, FakeHeld("a", held.token - 1))
        deposit(db, FakeHeld("a"))
        assert connection.scalar(BALANCE) == 103
        transaction.rollback()
        connection.begin()
        with pytest.raises(UnsafeTransaction, match="outermost"):
            deposit(db, held)
    assert store.balance() == 100


@on("postgresql")
def test_an_asynchronous_session_commits_nothing(store):
    async def work():
        async with create_async_engine(url(store), poolclass=NullPool).connect() as db:
            await db.begin()
            rolled_back(db)
            session = AsyncSession(db, join_transaction_mode="create_savepoint")
            async with fenced(session, FakeAsyncHeld("a")):
                await session.execute(DEPOSIT)
            return await db.scalar(BALANCE)

    assert (asyncio.run(work()), store.balance()) == (101, 100)


@on("postgresql")
def test_the_samples_of_the_guide_pass(store):
    code = "".join(samples("docs/guides/testing.md", "python"))
    names = {"pytest": pytest, "plumeria": plumeria, "ship": deposit}
    names |= {"engine": engine(store), "Session": orm.Session}
    exec(code.replace("@pytest.fixture", ""), names)
    for session in names["session"]():
        names["test_a_lost_lock_ships_nothing"](session)
        deposit(session, FakeHeld("orders/42"))
        assert session.scalar(BALANCE) == 101
    assert store.balance() == 100


@on("sqlite")
def test_the_unit_test_in_the_fencing_guide_passes() -> None:
    names: dict[str, Any] = {}
    exec(block("Test your transactions"), names)
    names["test_a_lost_lock_withdraws_nothing"]()
