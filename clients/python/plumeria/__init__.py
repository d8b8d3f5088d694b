"""Distributed locks for processes and hosts, backed by a Plumeria cluster.

    import plumeria

    client = plumeria.Client()
    with client.lock("orders/42", timeout=5):
        ship(order)

`AsyncClient` offers the same methods for asyncio. `plumeria.sql.fenced` protects a
database from holders that have lost their lock, and `plumeria.testing.Cluster` starts a
cluster for your tests.
"""

# Imported first, because on a repeated import it restores the classes in
# `plumeria.errors`.
from plumeria import _native  # noqa: F401
from plumeria._async_client import AsyncClient
from plumeria._async_locks import AsyncHeld, AsyncLock, AsyncLockSet
from plumeria._client import Client
from plumeria._listener import StateEvent, UseEvent
from plumeria._locks import Held, Lock, LockSet, RLock
from plumeria._native import VERSION, Revocation
from plumeria._once import AsyncRun, OnceResult, Run
from plumeria._semaphores import (
    AsyncPermit,
    AsyncSemaphore,
    Permit,
    PermitState,
    Semaphore,
    SemaphoreState,
)
from plumeria._watch import AsyncWatch, Holder, LockState, Waiter, Watch, WatchEvent
from plumeria.errors import (
    Closed,
    Deadlock,
    Denied,
    InvalidArgument,
    LimitReached,
    LockLost,
    LockTimeout,
    NotHeld,
    Party,
    PlumeriaError,
    TicketSpent,
    TransferUnknown,
    Unavailable,
    UnavailableLimit,
    UnavailableTimeout,
)

__version__ = VERSION

__all__ = [
    "AsyncClient",
    "AsyncHeld",
    "AsyncLock",
    "AsyncLockSet",
    "AsyncPermit",
    "AsyncRun",
    "AsyncSemaphore",
    "AsyncWatch",
    "Client",
    "Closed",
    "Deadlock",
    "Denied",
    "Held",
    "Holder",
    "InvalidArgument",
    "LimitReached",
    "Lock",
    "LockLost",
    "LockSet",
    "LockState",
    "LockTimeout",
    "NotHeld",
    "OnceResult",
    "Party",
    "Permit",
    "PermitState",
    "PlumeriaError",
    "RLock",
    "Revocation",
    "Run",
    "Semaphore",
    "SemaphoreState",
    "StateEvent",
    "TicketSpent",
    "TransferUnknown",
    "Unavailable",
    "UnavailableLimit",
    "UnavailableTimeout",
    "UseEvent",
    "Waiter",
    "Watch",
    "WatchEvent",
]
