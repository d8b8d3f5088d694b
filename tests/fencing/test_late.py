"""Late writes never commit, on either the oldest or the newest version of each adapter.

The drivers use only the setup that the manual shows.
"""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Callable

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import servers
from adapters import Pair, Target, name_of, oldest_targets, targets
from plumeria.sql import UnsafeTransaction, create_table, fenced
from stores import Sql
from test_fence_scenarios import TOO_SMALL, check_both_can_continue, increment, refusal
from test_fence_scenarios import later_cluster as later_cluster
from test_fence_scenarios import pair_of as pair_of
from test_helper import Paused, on

CLEAR = "UPDATE accounts SET balance = 0"
# The manual's timeouts, but shorter.
IDLE_TIMEOUTS = {
    "postgresql": "SET LOCAL idle_in_transaction_session_timeout = 300",
    "mysql": "SET wait_timeout = 1",
}


def matrix() -> list[Target]:
    return [it for it in targets() + oldest_targets() if it.server in IDLE_TIMEOUTS]


# The first test for each version also installs it.
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("target", matrix(), ids=name_of)
def test_no_late_write_commits(
    pair_of: Callable[[Target], Pair], target: Target
) -> None:
    try:
        pair = pair_of(target)
        pair.start_over()
    except servers.Missing as missing:
        pytest.skip(f"{name_of(target)}: {missing}")
    old = pair.old

    old("begin", f"sql {CLEAR}")
    refusal(old, f"abandon {CLEAR}", match="thrown")
    check_both_can_continue(pair, 100)

    if target.language == "node":
        sleep = "pg_sleep" if target.server == "postgresql" else "sleep"
        for verb in ("commit", "rollback"):
            pair.start_over()
            old("begin", f"sql {CLEAR}", f"start SELECT {sleep}(0.08)")
            refusal(old, f"late {verb}", match="thrown")
            check_both_can_continue(pair, 100)

    pair.start_over()
    old("begin", f"sql {CLEAR}", f"sql {IDLE_TIMEOUTS[target.server]}")
    old.process.send_signal(signal.SIGSTOP)
    increment(pair.new)
    old.process.send_signal(signal.SIGCONT)
    refusal(old, "traffic", f"try {CLEAR}", f"try {CLEAR}", "write 1", "end")
    assert pair.store.balance() == 101
    refusal(old, "reset", "begin", match=TOO_SMALL)


@on("postgresql")
@pytest.mark.parametrize("cancellations", [1, 2])
@pytest.mark.parametrize("fails", [True, False], ids=["after a failure", "in the body"])
@pytest.mark.parametrize("driver", [None, "asyncpg", "psycopg"], ids=str)
def test_a_cancelled_block_leaves_no_statement_and_no_transaction(
    store: Sql, driver: str | None, fails: bool, cancellations: int
) -> None:
    """`driver` is the SQLAlchemy driver. None means asyncpg without SQLAlchemy."""
    create_table(store.admin)
    busy = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() "
    busy += "AND pid <> pg_backend_pid() AND xact_start IS NOT NULL "
    busy += "AND backend_type = 'client backend'"
    text = sqlalchemy.text if driver else str
    is_waiting, statements = asyncio.Event(), []

    async def until(condition: Callable[[], object]) -> None:
        await asyncio.to_thread(servers.until, condition, "the database")

    async def fail(db: object) -> None:
        async with fenced(db, Paused(33)) as tx:
            await tx.execute(text(CLEAR))
            sleep = tx.execute(text("SELECT pg_sleep(3600)"))
            statements.append(asyncio.create_task(sleep))
            await until(lambda: store.run(f"{busy} AND wait_event = 'PgSleep'"))
            is_waiting.set()
            if not fails:
                await asyncio.Event().wait()
            raise ZeroDivisionError

    async def cancel() -> None:
        async with contextlib.AsyncExitStack() as stack:
            if driver:
                pool = create_async_engine(store.url.replace(":", f"+{driver}:", 1))
                stack.push_async_callback(pool.dispose)
            db = AsyncSession(pool) if driver else await asyncpg.connect(store.url)
            stack.push_async_callback(db.close)
            block = asyncio.create_task(fail(db))
            await is_waiting.wait()
            for _ in range(cancellations):
                block.cancel()
                await asyncio.sleep(0)
            with pytest.raises(asyncio.CancelledError):
                await block
            await until(lambda: not store.run(busy))
            await asyncio.gather(*statements, return_exceptions=True)
            async with fenced(db, Paused(34)):
                pass

    asyncio.run(cancel())
    assert store.balance() == 100


@on("postgresql")
def test_a_late_named_cursor_does_not_affect_the_next_transaction(store: Sql) -> None:
    async def run() -> None:
        async with await psycopg.AsyncConnection.connect(store.url) as db:
            async with fenced(db, Paused(33)) as tx:
                cursor = await tx.cursor("c").execute("SELECT generate_series(1, 2)")
                assert [row async for row in cursor] == [(1,), (2,)]
                await cursor.execute("SELECT generate_series(1, 2)")
                await anext(begun := aiter(cursor))
            await db.execute(CLEAR)
            async with cursor:
                for rows in (cursor, begun, aiter(cursor)):
                    with pytest.raises(UnsafeTransaction):
                        await anext(rows)
                with pytest.raises(UnsafeTransaction):
                    await cursor.fetchmany(1)
        await cursor._target.close()

    create_table(store.admin)
    asyncio.run(run())
    assert store.balance() == 0


@on("postgresql")
def test_a_cancellation_ends_a_failed_block_with_an_open_stream(store: Sql) -> None:
    async def run() -> None:
        db = await psycopg.AsyncConnection.connect(store.url)
        assert (task := asyncio.current_task())
        with pytest.raises(asyncio.CancelledError):
            async with fenced(db, Paused(33)):
                rows = db.cursor().stream("SELECT generate_series(1, 99999)")
                await anext(rows)
                asyncio.get_running_loop().call_soon(task.cancel)
                raise ZeroDivisionError
        assert db.closed

    create_table(store.admin)
    asyncio.run(run())


@on("postgresql")
def test_a_connection_is_not_freed_while_another_thread_uses_it(store: Sql) -> None:
    create_table(store.admin)
    db, has_begun, was_open = store.connect(), threading.Event(), []

    def read() -> None:
        """Simulates a statement that ignores the cancellation."""
        with db.lock:
            has_begun.set()
            with contextlib.suppress(psycopg.OperationalError):
                servers.until(db.pgconn.consume_input, "the end of the socket")
            was_open.append(db.pgconn.pgconn_ptr is not None)

    thread = threading.Thread(target=read)
    with pytest.raises(ZeroDivisionError), fenced(db, Paused(33)):
        thread.start()
        has_begun.wait()
        raise ZeroDivisionError
    thread.join()
    assert was_open == [True] and db.closed
