"""Frees a failed fenced transaction's connection for the rollback, or closes it.

Each step has a deadline, because the lock is still held in the meantime. No step frees
a descriptor or a libpq connection while another task or thread is waiting on it.
"""

import _socket
import asyncio
import contextlib
import importlib
import socket
import time
from collections.abc import Coroutine
from typing import Any

# Seconds to let statements keep running after the `with` block has failed. Cancelling
# them cancels their entire tasks, and can close the connection.
CANCEL_DELAY = 0.1
# Seconds that the database has to respond to a cancel request. The request needs a new
# connection, and without it the statement keeps running on the server. psycopg uses the
# same timeout for its own cancellations.
CANCEL_TIMEOUT = 5
# Seconds to wait after cancelling, before closing a connection that is still busy.
CLOSE_DELAY = 1
# Seconds between polls of a COPY that holds no lock that we could wait for.
_POLL_INTERVAL = 0.01
# Event loop iterations allowed for a task to notice that its socket is shut down and
# stop watching it. psycopg versions that use `asyncio.wait_for` need about five.
_WAKE_UP_ITERATIONS = 20
# The value of libpq's PQtransactionStatus during a statement or COPY.
_ACTIVE = 1


def psycopg_can_cancel() -> bool:
    """Whether psycopg can cancel with a timeout, as 3.2 can with libpq 17.

    Otherwise, `cancel_safe` is missing or calls `cancel`, which can hold the GIL for as
    long as the database is unresponsive.
    """
    capabilities = getattr(importlib.import_module("psycopg"), "capabilities", None)
    return capabilities is not None and bool(capabilities.has_cancel_safe())


def free_psycopg(db: Any) -> None:
    """Stops a statement, stream or COPY that would block the rollback."""
    if _is_free_within(db, CANCEL_DELAY):
        return
    # On any error, close the connection, because a cancel request that timed out could
    # still arrive and cancel a statement from the connection's next user.
    with contextlib.suppress(Exception):
        _cancel(db)
        if _is_free_within(db, CLOSE_DELAY):
            return
        # The first cancel request may have arrived before the statement did.
        _cancel(db)
    shut_down(db)
    # Other threads must leave libpq before `finish` frees the connection. It only stays
    # busy if a stream or COPY is not using the socket.
    _is_free_within(db, CLOSE_DELAY)
    # `close` could return the connection to a pool.
    db.pgconn.finish()


def _is_free_within(db: Any, seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    if not db.lock.acquire(timeout=seconds):
        return False
    try:
        # In older versions of psycopg, a COPY does not hold the connection's lock.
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
    """Like `free_psycopg`, but also closes `db` if the task is cancelled."""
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
    """Closes the connection once the event loop has stopped watching its descriptor.

    Otherwise, the loop would mistake the next socket with the same number for this one,
    and never report its events.
    """
    is_closed = asyncio.Event()
    wait = db.wait

    async def wait_after_close(*args: Any, **kwargs: Any) -> Any:
        await is_closed.wait()
        return await wait(*args, **kwargs)

    # psycopg only watches the descriptor inside `wait`. The shutdown ends the calls in
    # progress, and new ones are held back until the descriptor is gone, so they fail.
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
    """Makes all I/O on a psycopg connection's socket fail, without freeing anything."""
    # A connection that is already closed raises an error.
    with contextlib.suppress(Exception):
        # This needs no new descriptor, so it works even at the open file limit. gevent
        # and eventlet do not patch this class.
        borrowed = _socket.socket(fileno=db.fileno())
        try:
            borrowed.shutdown(socket.SHUT_RDWR)
        finally:
            borrowed.detach()
        # Drain the socket, or a reader would first get all buffered data. The reader
        # may close its descriptor in the meantime, so use a duplicate.
        with socket.socket(fileno=socket.dup(db.fileno())) as duplicate:
            while duplicate.recv(65536):
                pass


async def uninterrupted(work: Coroutine[Any, Any, None]) -> None:
    """Runs `work` to completion, deferring any cancellation as a TaskGroup does."""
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
    """Describes what a driver does if a task is cancelled during a statement.

    This base class covers drivers that send no cancel request, such as MySQL's.
    """

    def __init__(self, connection: Any = None) -> None:
        self.connection = connection

    def can_block_loop(self) -> bool:
        """Whether cancelling one task can stall all the others."""
        return False

    def is_pending(self) -> bool:
        """Whether a cancellation has outlived its task. A rollback waits for it."""
        return False

    async def wait(self) -> None:
        """Waits until no cancellation is pending."""

    def disconnect(self) -> bool:
        """Aborts the driver's waits for the database. Returns False if it cannot."""
        return False


class PsycopgCanceller(Canceller):
    """psycopg cancels the statement within the task, and waits for it to finish."""

    def can_block_loop(self) -> bool:
        return not psycopg_can_cancel()

    def disconnect(self) -> bool:
        shut_down(self.connection)
        return True


class AsyncpgCanceller(Canceller):
    """asyncpg cancels the statement in the background, without a timeout.

    There is no public API for the result, so we check it the way asyncpg's pool does.
    """

    def is_pending(self) -> bool:
        db = self.connection
        # A pooled connection raises an error here once it is broken.
        with contextlib.suppress(Exception):
            return not db.is_closed() and db._protocol._is_cancelling()
        return False

    async def wait(self) -> None:
        if self.is_pending():
            # If the cancellation failed, the rollback will fail too.
            with contextlib.suppress(Exception):
                await self.connection._protocol._wait_for_cancellation()

    def disconnect(self) -> bool:
        with contextlib.suppress(Exception):
            transport = self.connection._transport
            self.connection.terminate()
            # In some versions, `terminate` does nothing while a `close` is pending.
            transport.abort()
        return True
