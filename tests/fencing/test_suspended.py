"""Python's `fenced` with a lock that becomes suspended before the application's
critical section.
"""

import asyncio
import contextlib
from typing import Any

import asyncpg
import psycopg
import psycopg2
import pytest
from sqlalchemy import NullPool, orm, text
from sqlalchemy.ext import asyncio as async_orm

import plumeria
from plumeria.sql import create_table, fenced
from plumeria.testing import Cluster
from servers import until
from stores import Sql
from test_helper import engine, on, url

ADD = "UPDATE accounts SET balance = balance + 1"
OTHERS = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' AND "


@on("postgresql")
def test_each_driver_rolls_back_confirms_and_begins_again(store: Sql) -> None:
    def blocking(db: Any, held: plumeria.AsyncHeld) -> None:
        with contextlib.closing(db), fenced(db, held):
            is_session = isinstance(db, orm.Session)
            db.execute(text(ADD)) if is_session else db.cursor().execute(ADD)

    async def awaiting(db: Any, held: plumeria.AsyncHeld) -> None:
        async with fenced(db, held):
            is_session = isinstance(db, async_orm.AsyncSession)
            await db.execute(text(ADD) if is_session else ADD)
        await db.close()

    async def wait_for_count(count: int, condition: str) -> None:
        query = f"{OTHERS} pid <> pg_backend_pid() AND {condition}"
        await asyncio.to_thread(until, lambda: len(store.run(query)) == count, query)

    async def work(cluster: Cluster, held: plumeria.AsyncHeld) -> None:
        pool = async_orm.create_async_engine(url(store), poolclass=NullPool)
        calls = [
            awaiting(await asyncpg.connect(store.url), held),
            awaiting(await psycopg.AsyncConnection.connect(store.url), held),
            awaiting(async_orm.AsyncSession(pool), held),
            asyncio.to_thread(blocking, psycopg.connect(store.url), held),
            asyncio.to_thread(blocking, psycopg2.connect(store.url), held),
            asyncio.to_thread(blocking, orm.Session(engine(store)), held),
        ]
        first, has_passed = await asyncpg.connect(store.url), asyncio.Event()

        async def follow() -> None:
            await has_passed.wait()
            await asyncio.gather(*calls)

        # A task that begins inside the block would count as a part of it.
        following = asyncio.create_task(follow())
        async with fenced(first, held):
            await first.execute(ADD)
            has_passed.set()
            await wait_for_count(len(calls), "wait_event_type = 'Lock'")
            cluster.stop_member(1)
            until(lambda: "suspended" in repr(held), "the suspension")
            with pytest.raises(plumeria.Unavailable, match="inside a fenced"):
                await asyncio.create_task(held.confirm())
        await wait_for_count(0, "xact_start IS NOT NULL")
        assert store.balance() == 101
        cluster.start_member(1)
        await following
        await first.close()

    async def main(cluster: Cluster) -> None:
        async with (
            plumeria.AsyncClient(cluster.endpoints, lease=2) as client,
            client.lock("a", outage_grace=3600) as held,
        ):
            await work(cluster, held)

    create_table(store.admin)
    with Cluster() as cluster:
        asyncio.run(main(cluster))
    assert store.balance() == 107
