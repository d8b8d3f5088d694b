"""Keeps tasks from using a fenced transaction after its `with` block has exited.

Such a statement would commit without a fence, or join the transaction of the
connection's next user.
"""

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any

from plumeria._mistakes import UnsafeTransaction
from plumeria._sql_cleanup import (
    CANCEL_DELAY,
    CANCEL_TIMEOUT,
    CLOSE_DELAY,
    Canceller,
    uninterrupted,
)

_LATE_STATEMENT_MESSAGE = (
    "the fenced transaction has already ended; await every statement inside the "
    "`async with` block"
)
_COMMIT_MESSAGE = (
    "the fenced transaction commits automatically; remove the commit from the "
    "`async with` block"
)


def _cancellations(task: asyncio.Task[Any] | None) -> int:
    return task.cancelling() if task else 0


async def _finishes_within(work: Coroutine[Any, Any, None], seconds: float) -> bool:
    try:
        await asyncio.wait_for(work, seconds)
    except TimeoutError:
        return False
    return True


class Gate:
    """Decides which statements may run in one transaction."""

    def __init__(self) -> None:
        self.is_open = True
        # For each admitted statement: its task (None for a synchronous call), and how
        # many times that task had been cancelled before.
        self._running: list[tuple[asyncio.Task[Any] | None, int]] = []
        self._statement_ended = asyncio.Event()
        # The task that exits the `with` block.
        self._owner: object = None
        # The application's exception, if it led to a disconnect. The rollback then
        # fails.
        self.cause_of_disconnect: BaseException | None = None
        # The task that checks the transaction after the `with` block.
        self.checker: object = None

    @contextlib.contextmanager
    def admit(self, task: asyncio.Task[Any] | None = None) -> Iterator[None]:
        """Wraps one statement."""
        is_checker = self.checker and asyncio.current_task() is self.checker
        if not (self.is_open or is_checker):
            raise UnsafeTransaction(_LATE_STATEMENT_MESSAGE)
        entry = (task, _cancellations(task))
        self._running.append(entry)
        try:
            yield
        finally:
            self._running.remove(entry)
            if not self.is_open:
                self._statement_ended.set()

    @contextlib.asynccontextmanager
    async def wrap_body(self, canceller: Canceller) -> AsyncIterator[None]:
        """Wraps the application's `with` block. No admitted statement outlives it."""
        try:
            try:
                yield
            finally:
                self.is_open = False
                self._owner = asyncio.current_task()
            await self._wait_for_others()
        except BaseException as error:
            # A rollback fails or blocks while a statement is running.
            if self._other_tasks() or canceller.is_pending():
                await uninterrupted(self._end_statements(canceller, error))
            raise

    def _other_tasks(self) -> list[asyncio.Task[Any]]:
        """The tasks running a statement, except the one that exits the `with` block.

        That task may have a statement open in a suspended generator, and must not wait
        for itself.
        """
        return [task for task, _ in self._running if task and task is not self._owner]

    async def _wait_for_others(self) -> None:
        while self._other_tasks():
            self._statement_ended.clear()
            await self._statement_ended.wait()

    async def _end_statements(self, canceller: Canceller, error: BaseException) -> None:
        """Stops the remaining statements after a failure or cancellation."""
        if canceller.can_block_loop():
            # We cannot cancel, so statements must finish or lose their socket.
            if not await _finishes_within(self._wait_for_others(), CLOSE_DELAY):
                canceller.disconnect()
                self.cause_of_disconnect = error
                await _finishes_within(self._wait_for_others(), CLOSE_DELAY)
        elif isinstance(error, Exception):
            # Cancelling kills entire tasks, so let short statements finish first.
            await _finishes_within(self._wait_for_others(), CANCEL_DELAY)

        if await _finishes_within(self._cancel_others(canceller), CANCEL_TIMEOUT):
            return

        # The cancellation has timed out, and the lock is still held while we wait.
        if canceller.disconnect():
            self.cause_of_disconnect = error
            # SQLAlchemy may still be waiting for the cancellation, to close gracefully.
            for task in self._other_tasks():
                task.cancel()
        await self._wait_for_others()

    async def _cancel_others(self, canceller: Canceller) -> None:
        for task in self._other_tasks():
            # A second cancellation would interrupt the driver's cleanup.
            was_cancelled = (task, _cancellations(task)) not in self._running
            if not was_cancelled:
                task.cancel()
        await self._wait_for_others()
        await canceller.wait()

    def guarded(self, method: Any) -> Any:
        """Wraps a method so that each call counts as a statement."""

        def call(*args: Any, **kwargs: Any) -> Any:
            if method.__name__ == "commit":
                raise UnsafeTransaction(_COMMIT_MESSAGE)
            with self.admit():
                result = method(*args, **kwargs)
            is_lazy = inspect.iscoroutine(result)
            return self._run(result) if is_lazy else self._guard_result(result)

        return call

    async def rows(self, cursor: Any) -> AsyncIterator[Any]:
        """Iterates while the gate is open. Calling `admit` per row is too slow."""
        if self.is_open:
            async for row in cursor:
                yield row
                if not self.is_open:
                    break
            else:
                return
        raise UnsafeTransaction(_LATE_STATEMENT_MESSAGE)

    async def _run(self, statement: Coroutine[Any, Any, Any]) -> Any:
        with contextlib.closing(statement), self.admit(asyncio.current_task()):
            return self._guard_result(await statement)

    def _guard_result(self, result: Any) -> Any:
        """Puts a call's result behind the gate if it can run statements.

        This applies to cursors, prepared statements and a session's connection.
        """
        methods = ("executemany", "exec_driver_sql")
        is_handle = any(hasattr(type(result), name) for name in methods)
        return View(result, self) if is_handle else result


class View:
    """A connection, session or cursor whose methods go through the gate."""

    def __init__(self, target: Any, gate: Gate) -> None:
        # A named psycopg cursor ends with its transaction. A later FETCH or CLOSE would
        # abort the transaction of the connection's next user.
        expires = not getattr(target, "withhold", True)
        vars(self).update(_target=target, _gate=gate, _expires=expires)
        # A cursor's fetch methods cannot write, but asyncpg's `fetchmany` can.
        if hasattr(target, "fetchone") and not hasattr(target, "withhold"):
            for name in ("fetchone", "fetchmany", "fetchall"):
                vars(self)[name] = getattr(target, name)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._target, name)
        return self._gate.guarded(member) if inspect.ismethod(member) else member

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._target, name, value)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._target.__class__

    def __contains__(self, item: object) -> bool:
        return item in self._target

    def __iter__(self) -> Any:
        return iter(self._target)

    def __anext__(self) -> Any:
        return (self._gate.guarded(anext) if self._expires else anext)(self._target)

    def __aiter__(self) -> Any:
        return self._gate.rows(self._target) if self._expires else aiter(self._target)

    async def __aenter__(self) -> View:
        await self._target.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> Any:
        if self._expires and not self._gate.is_open:
            return None
        return await self._target.__aexit__(*error)
