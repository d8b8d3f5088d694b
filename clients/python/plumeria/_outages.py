"""Waits for a suspended lock to be confirmed, but never inside a fenced transaction.

Waiting there would keep the fence's row locked, which would block the next holder.
"""

from contextvars import ContextVar
from typing import TYPE_CHECKING

from plumeria._waiting import wait, wait_async

if TYPE_CHECKING:
    from plumeria._native import Operation

_enclosing: ContextVar[tuple[FencedTransaction, ...]] = ContextVar(
    "fenced_transactions", default=()
)


class FencedTransaction:
    """Marks the calling code, and the tasks that it starts, until `close`.

    A `with` block can exit in a different context from the one it was entered in, so
    this cannot reset the context variable.
    """

    def __init__(self, connection: object) -> None:
        self.is_open = True
        self.connection = connection
        _enclosing.set((*[it for it in _enclosing.get() if it.is_open], self))

    def close(self) -> None:
        self.is_open = False
        self.connection = None


def is_in_transaction() -> bool:
    """Called by the native module before it starts waiting for a confirmation."""
    return any(it.is_open for it in _enclosing.get())


def is_in_transaction_of(connection: object) -> bool:
    return any(it.is_open and it.connection is connection for it in _enclosing.get())


def wait_for_confirmation(waiting: Operation[object] | None) -> None:
    """Blocks until a confirmation finishes. None means that it already succeeded."""
    if waiting is not None:
        wait(waiting)


async def wait_for_confirmation_async(waiting: Operation[object] | None) -> None:
    """Async version of `wait_for_confirmation`."""
    if waiting is not None:
        await wait_async(waiting)
