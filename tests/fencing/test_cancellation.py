"""A failed critical section in Python exits even if the database never receives its
cancellation.

The driver-based tests run in separate processes, because a faulty cancellation holds on
to the GIL and would stall the proxy too.
"""

import asyncio
import contextlib
import socket
import struct
import threading
from urllib.parse import urlsplit

import psycopg
import pytest

import servers
from adapters import wants_all
from drivers import Driver, python
from plumeria.sql import create_table, fenced
from proxy import Link, Proxy
from test_fence_scenarios import increment, refusal
from test_helper import Paused, on

pytestmark = on("postgresql")

# A connection's first message carries this code in bytes 4 to 8.
CANCEL_REQUEST = struct.pack("!I", 80877102)
CLEAR = "UPDATE accounts SET balance = 0"
ENDLESS = "SELECT 1 FROM pg_sleep(3600)"
# Simulates a dropped cancellation for code that runs in the test's own process.
STUBBORN = """CREATE FUNCTION stubborn() RETURNS int LANGUAGE plpgsql AS $$ BEGIN LOOP
    BEGIN PERFORM pg_sleep(3600); EXCEPTION WHEN query_canceled THEN NULL; END;
END LOOP; END $$"""
OTHERS = "FROM pg_stat_activity WHERE backend_type = 'client backend' "
OTHERS += "AND pid <> pg_backend_pid()"
LINES = {"copy": "copy COPY numbers FROM STDIN", "statement": f"start {ENDLESS}"}
# The adapters that cancel work running alongside a failed critical section. All others
# only roll back.
CASES = [
    ("psycopg", "copy"),
    ("psycopg_async", "copy"),
    ("psycopg_async", "statement"),
    ("asyncpg", "copy"),
    ("asyncpg", "statement"),
    ("sqlalchemy_async", "statement"),
    ("tortoise_async", "statement"),
]


class CancellationProxy(Proxy):
    """Forwards all connections, except those that ask for a cancellation.

    `fate` is "ignored" if those connections stay open unanswered, and "dropped"
    otherwise.
    """

    def __init__(self, url, fate):
        self.fate, self.ignored = fate, []
        port = urlsplit(url).port
        super().__init__(port)
        self.url = url.replace(f":{port}/", f":{self.port}/")

    def _accept(self):
        with self.listener, contextlib.suppress(OSError):
            while True:
                client = self.listener.accept()[0]
                threading.Thread(target=self._route, args=[client], daemon=True).start()

    def _route(self, client):
        with contextlib.suppress(OSError):
            start = client.recv(8, socket.MSG_PEEK | socket.MSG_WAITALL)
            # An encryption request is 8 bytes long, and also precedes a cancellation.
            while start[:4] == struct.pack("!I", 8):
                client.recv(8)
                client.sendall(b"N")
                start = client.recv(8, socket.MSG_PEEK | socket.MSG_WAITALL)
            if start[4:] != CANCEL_REQUEST:
                Link(self, client)
                return
            client.recv(1024)
            if self.fate == "ignored":
                self.ignored.append(client)
                return
        client.close()

    def close(self):
        super().close()
        for client in self.ignored:
            client.close()


@pytest.fixture(autouse=True)
def tables(store):
    create_table(store.admin)
    store.run("CREATE TEMPORARY VIEW others AS SELECT * " + OTHERS)
    store.run("CREATE TABLE IF NOT EXISTS numbers (n INTEGER)")
    yield
    end_statements(store)
    # test_plain.py fills a table with this name only if it creates it.
    store.run("DROP TABLE numbers")


def end_statements(store):
    store.run("SELECT pg_terminate_backend(pid) FROM others WHERE state <> 'idle'")


def is_running(store):
    return store.run(
        "SELECT 1 FROM others WHERE state = 'active' "
        "AND (wait_event = 'PgSleep' OR query ~* '^copy .*stdin')"
    )


def fail_during_statement(store, driver, name, activity):
    driver.start_over(name)
    driver("begin", f"sql {CLEAR}", LINES[activity])
    servers.until(lambda: is_running(store), "the statement")
    refusal(driver, "throw", match=r"^other ValueError\('thrown")


def check_unanswered(store, cluster, name, command, activity, fate, **variables):
    proxy = store.closes(CancellationProxy(store.url, fate))
    driver = Driver(command, proxy.url, LOCK_ENDPOINTS=cluster.endpoints, **variables)
    fail_during_statement(store, store.closes(driver), name, activity)
    end_statements(store)
    driver("reset")
    increment(driver)
    assert store.balance() == 101


# The first test for each version also installs it.
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("fate", ["ignored", "dropped"])
@pytest.mark.parametrize("version", ["newest", "oldest"] if wants_all() else ["newest"])
@pytest.mark.parametrize("adapter, activity", CASES if wants_all() else CASES[:2])
def test_a_failed_section_exits_even_if_its_cancellation_is_unanswered(
    store, cluster, name, adapter, activity, version, fate
):
    command = python.oldest(adapter) if version == "oldest" else python.command(adapter)
    check_unanswered(store, cluster, name, command, activity, fate)


def test_a_failed_sqlalchemy_section_exits_even_if_its_cancellation_is_unanswered(
    store, cluster, name
):
    # The driver prefers asyncpg, unless it expects PgBouncer.
    command = python.command("sqlalchemy_async")
    check_unanswered(
        store, cluster, name, command, "statement", "dropped", PGBOUNCER="1"
    )


@pytest.mark.parametrize("adapter, activity", CASES if wants_all() else CASES[2:3])
def test_a_cancellation_passes_through_pgbouncer(
    store, cluster, name, adapter, activity
):
    try:
        url = store.stack.enter_context(servers.pgbouncer(store.url))
    except servers.Missing as missing:
        pytest.skip(f"{adapter}: {missing}")
    variables = {"LOCK_ENDPOINTS": cluster.endpoints, "PGBOUNCER": "1"}
    driver = store.closes(Driver(python.command(adapter), url, **variables))
    fail_during_statement(store, driver, name, activity)
    servers.until(lambda: not is_running(store), "the end of the statement")
    assert store.balance() == 100


async def until(condition):
    await asyncio.to_thread(servers.until, condition, "the database")


async def check_that_new_sockets_work():
    """Between them, these sockets reuse every descriptor that was just freed."""
    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        pairs = [[*map(stack.enter_context, socket.socketpair())] for _ in range(20)]
        ends = [end for pair in pairs for end in pair]
        for end in ends:
            end.setblocking(False)
            # This runs after the peer's `sock_recv` has started waiting.
            loop.call_later(0.3, end.send, b"x")
        received = asyncio.gather(*(loop.sock_recv(end, 1) for end in ends))
        assert await asyncio.wait_for(received, servers.TIMEOUT) == [b"x"] * len(ends)


@pytest.mark.parametrize("is_cancelled", [False, True], ids=["failed", "cancelled"])
def test_a_closed_connection_leaves_no_descriptor_in_the_event_loop(
    store, is_cancelled
):
    async def read(tx):
        await tx.execute(STUBBORN)
        async with tx.cursor().copy("COPY (SELECT stubborn()) TO STDOUT") as copy:
            await copy.read()

    async def run():
        db = await psycopg.AsyncConnection.connect(store.url)
        with pytest.raises(
            asyncio.CancelledError if is_cancelled else ZeroDivisionError
        ):
            async with fenced(db, Paused(33)) as tx:
                reader = asyncio.create_task(read(tx))
                await until(lambda: is_running(store))
                if is_cancelled:
                    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
                raise ZeroDivisionError
        await check_that_new_sockets_work()
        with pytest.raises(psycopg.OperationalError):
            await reader
        assert db.closed

    asyncio.run(run())


@pytest.mark.parametrize("can_cancel", [True, False], ids=["libpq 17", "libpq 16"])
@pytest.mark.parametrize("kind", ["thread", "task"])
def test_psycopg_cancels_only_with_a_timeout(store, monkeypatch, kind, can_cancel):
    """A cancellation keeps the connection open. Without one, the critical section shuts
    it down.
    """
    if not can_cancel:
        monkeypatch.setattr(psycopg.capabilities, "has_cancel_safe", lambda: False)

    def run_statement(db):
        with contextlib.suppress(psycopg.OperationalError):
            db.execute(ENDLESS)

    def fail_while_thread_runs():
        db = store.connect()
        thread = threading.Thread(target=run_statement, args=[db])
        with pytest.raises(ZeroDivisionError), fenced(db, Paused(33)):
            thread.start()
            servers.until(lambda: is_running(store), "the statement")
            raise ZeroDivisionError
        thread.join()
        return db.closed

    async def fail_while_task_runs():
        async with await psycopg.AsyncConnection.connect(store.url) as db:
            with pytest.raises(ZeroDivisionError):
                async with fenced(db, Paused(33)) as tx:
                    statement = asyncio.create_task(tx.execute(ENDLESS))
                    await until(lambda: is_running(store))
                    raise ZeroDivisionError
            await asyncio.gather(statement, return_exceptions=True)
            return db.closed

    closed = (
        fail_while_thread_runs()
        if kind == "thread"
        else asyncio.run(fail_while_task_runs())
    )
    assert closed != can_cancel
    assert bool(is_running(store)) != can_cancel


def test_a_copy_without_the_connections_lock_commits_nothing(store):
    """The oldest psycopg runs a COPY like this, and then refuses to roll back."""
    db = store.connect()
    with pytest.raises(ZeroDivisionError), fenced(db, Paused(33)):
        db.execute(CLEAR)
        db.pgconn.exec_(b"COPY numbers FROM STDIN")
        raise ZeroDivisionError
    assert db.closed
