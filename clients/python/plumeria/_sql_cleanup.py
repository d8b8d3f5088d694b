"""Frees the connection of a failed fenced block for its rollback, or closes it.

Each step has a deadline, because the block keeps its lock meanwhile. No step frees a
descriptor or a connection of libpq while another task or thread waits on it.
"""

import _socket
import asyncio
import contextlib
import importlib
import socket
import time
from collections.abc import Coroutine
from typing import Any

# Seconds for which a failed block lets its statements run. A cancellation ends their
# whole tasks, and can close the connection.
CANCEL_DELAY = 0.1
# Seconds in which the database must answer a cancellation. The request needs a new
# connection, and without it a statement continues on the server. psycopg gives its own
# cancellations the same time.
CANCEL_TIMEOUT = 5
# Seconds after the cancellation until a connection that is still busy is closed.
CLOSE_DELAY = 1
# Seconds between two looks at a COPY that has no lock to wait for.
_POLL_INTERVAL = 0.01
# Iterations of the event loop in which a task notices the end of its socket and stops
# watching it. Versions of psycopg that wait through `asyncio.wait_for` need about five.
_WAKE_UP_ITERATIONS = 20
# The value of libpq's PQtransactionStatus during a statement or COPY.
_ACTIVE = 1


def psycopg_can_cancel() -> bool:
    """Whether psycopg has a cancellation with a timeout, as 3.2 has with libpq 17.

    Otherwise `cancel_safe` is missing or calls `cancel`, which can keep the GIL for as
    long as the database is silent.
    """
    capabilities = getattr(importlib.import_module("psycopg"), "capabilities", None)
    return capabilities is not None and bool(capabilities.has_cancel_safe())


def free_psycopg(db: Any) -> None:
    """Ends a statement, stream or COPY that would block the rollback."""
    if _is_free_within(db, CANCEL_DELAY):
        return
    # An error leads to the close, because a cancellation that has timed out could
    # still arrive, and end a statement of the connection's next user.
    with contextlib.suppress(Exception):
        _cancel(db)
        if _is_free_within(db, CLOSE_DELAY):
            return
        # The first cancellation may have arrived before its statement.
        _cancel(db)
    shut_down(db)
    # Another thread must leave libpq before `finish` frees the connection. It stays
    # busy only with a stream or COPY that does not use the socket.
    _is_free_within(db, CLOSE_DELAY)
    # `close` could return the connection to a pool.
    db.pgconn.finish()


def _is_free_within(db: Any, seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    if not db.lock.acquire(timeout=seconds):
        return False
    try:
        # In older versions of psycopg, a COPY does not keep the lock.
        while db.info.transaction_status == _ACTIVE:
            if time.monotonic() >= deadline:
                return False
            time.sleep(_POLL_INTERVAL)
        return True
    finally:
        db.lock.release()


def _cancel(db: Any) -> None:
    if psycopg_can_cancel():
        db.cancel_safe(timeout=CANCEL_TIMEOUT)


async def free_psycopg_async(db: Any) -> None:
    """Like `free_psycopg`. If the task is cancelled meanwhile, it closes `db`."""
    try:
        if await _is_free_within_async(db, CANCEL_DELAY):
            return
        with contextlib.suppress(Exception):
            await _cancel_async(db)
            if await _is_free_within_async(db, CLOSE_DELAY):
                return
            await _cancel_async(db)
    except asyncio.CancelledError:
        await close_psycopg_async(db)
        raise
    await close_psycopg_async(db)


async def _is_free_within_async(db: Any, seconds: float) -> bool:
    if db.lock.locked():
        try:
            await asyncio.wait_for(db.lock.acquire(), seconds)
        except TimeoutError:
            return False
        db.lock.release()
    return bool(db.info.transaction_status != _ACTIVE)


async def _cancel_async(db: Any) -> None:
    if psycopg_can_cancel():
        await db.cancel_safe(timeout=CANCEL_TIMEOUT)


async def close_psycopg_async(db: Any) -> None:
    """Closes the connection once the event loop does not watch its descriptor.

    The loop would otherwise take the next socket with that number for this one, and
    never report its events.
    """
    is_closed = asyncio.Event()
    wait = db.wait

    async def wait_after_close(*args: Any, **kwargs: Any) -> Any:
        await is_closed.wait()
        return await wait(*args, **kwargs)

    # psycopg watches the descriptor only inside `wait`. Running calls end after the
    # shutdown, and new ones are held back until they fail without a descriptor.
    db.wait = wait_after_close
    shut_down(db)
    try:
        await uninterrupted(_let_other_tasks_run())
    finally:
        db.pgconn.finish()
        del db.wait
        is_closed.set()


async def _let_other_tasks_run() -> None:
    for _ in range(_WAKE_UP_ITERATIONS):
        await asyncio.sleep(0)


def shut_down(db: Any) -> None:
    """Makes each use of a psycopg connection's socket fail, and frees nothing."""
    # A connection that is already closed raises an error.
    with contextlib.suppress(Exception):
        # This needs no new descriptor, so it also works at the limit of open files.
        # gevent and eventlet leave this class alone.
        borrowed = _socket.socket(fileno=db.fileno())
        try:
            borrowed.shutdown(socket.SHUT_RDWR)
        finally:
            borrowed.detach()
        # A reader would first get all data that has already arrived. It can close its
        # descriptor meanwhile, so this needs a duplicate.
        with socket.socket(fileno=socket.dup(db.fileno())) as duplicate:
            while duplicate.recv(65536):
                pass


async def uninterrupted(work: Coroutine[Any, Any, None]) -> None:
    """Runs `work` to its end. Like a TaskGroup, it raises a cancellation only then."""
    task = asyncio.create_task(work)
    cancellation = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
    task.result()
    if cancellation is not None:
        raise cancellation


class Canceller:
    """What a driver does if a task is cancelled during a statement.

    This class is for drivers that send no request for that, such as those of MySQL.
    """

    def __init__(self, connection: Any = None) -> None:
        self.connection = connection

    def can_block_loop(self) -> bool:
        """Whether the cancellation of a task can stop all others."""
        return False

    def is_pending(self) -> bool:
        """Whether a cancellation has outlasted its task. A rollback waits for it."""
        return False

    async def wait(self) -> None:
        """Waits until no cancellation is pending."""

    def disconnect(self) -> bool:
        """Ends the driver's waits for the database. Returns False if it cannot."""
        return False


class PsycopgCanceller(Canceller):
    """psycopg cancels the statement inside the task, and then waits for its end."""

    def can_block_loop(self) -> bool:
        return not psycopg_can_cancel()

    def disconnect(self) -> bool:
        shut_down(self.connection)
        return True


class AsyncpgCanceller(Canceller):
    """asyncpg cancels the statement in the background, without a timeout.

    It has no public way to ask for the result, so this class asks as its pool does.
    """

    def is_pending(self) -> bool:
        db = self.connection
        # A connection of a pool raises an error here after it has broken.
        with contextlib.suppress(Exception):
            return not db.is_closed() and db._protocol._is_cancelling()
        return False

    async def wait(self) -> None:
        if self.is_pending():
            # After a failed cancellation, the rollback fails, too.
            with contextlib.suppress(Exception):
                await self.connection._protocol._wait_for_cancellation()

    def disconnect(self) -> bool:
        with contextlib.suppress(Exception):
            transport = self.connection._transport
            self.connection.terminate()
            # In some versions, `terminate` does nothing while a `close` waits.
            transport.abort()
        return True
