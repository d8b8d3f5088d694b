"""The state of locks, and watches that follow it."""

from __future__ import annotations

import dataclasses
import types
from collections.abc import Mapping
from typing import TYPE_CHECKING

from plumeria._waiting import wait, wait_async, wait_at_most

if TYPE_CHECKING:
    from plumeria._native import Kind, LockRow
    from plumeria._session import Session


@dataclasses.dataclass(frozen=True)
class Waiter:
    """A client that waits for a lock."""

    client: str
    host: str
    pid: int
    shared: bool


@dataclasses.dataclass(frozen=True)
class Holder:
    """A client that uses a lock or keeps it cached."""

    client: str
    host: str
    pid: int
    shared: bool
    token: int
    value: str | None


@dataclasses.dataclass(frozen=True)
class LockState:
    """A lock with at most 1,000 holders and 1,000 waiters, each oldest first."""

    name: str
    holders: tuple[Holder, ...] = ()
    waiters: tuple[Waiter, ...] = ()

    @property
    def value(self) -> str | None:
        """What the oldest holder has published, or None without such a value."""
        return self.holders[0].value if self.holders else None


def lock_state(row: LockRow) -> LockState:
    """Converts the native form of a lock."""
    name, holders, waiters = row
    return LockState(
        name,
        tuple(Holder(*holder) for holder in holders),
        tuple(Waiter(*waiter) for waiter in waiters),
    )


@dataclasses.dataclass(frozen=True)
class WatchEvent:
    """What a watch reports.

    Attributes:
        kind: "state" comes first, and again if the watch has missed changes. A change
            is "granted", "downgraded", "published", "released", "lost", "waiting" or
            "left". "silent" means that no primary answers, so the state may be out of
            date until "resumed".
        lock: The watched lock after this event. For a prefix it is the lock that has
            changed, or None if the event is not a change.
    """

    kind: Kind
    lock: LockState | None


class _Watching:
    def __init__(self, session: Session, name: str, prefix: bool) -> None:
        self._session = session
        self._native = session.watch(name, prefix)
        self._only = None if prefix else name
        self._locks: dict[str, LockState] = {}

    @property
    def locks(self) -> Mapping[str, LockState]:
        """The watched locks that have holders or waiters, as of the last event."""
        return types.MappingProxyType(self._locks)

    def _apply(self, kind: Kind, rows: list[LockRow]) -> WatchEvent:
        if kind == "state":
            self._locks.clear()
        lock = None
        for lock in map(lock_state, rows):
            if lock.holders or lock.waiters:
                self._locks[lock.name] = lock
            else:
                self._locks.pop(lock.name, None)
        if self._only is not None:
            return WatchEvent(kind, self._locks.get(self._only, LockState(self._only)))
        return WatchEvent(kind, None if kind == "state" else lock)


class Watch(_Watching):
    """An endless iterator of `WatchEvent`, from `Client.watch`."""

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> WatchEvent:
        self._session.prepare()
        return self._apply(*wait(self._native.next()))

    def poll(self, timeout: float) -> WatchEvent | None:
        """Returns the next event, or None after `timeout` seconds."""
        self._session.prepare()
        update = wait_at_most(self._native.next(), timeout)
        return None if update is None else self._apply(*update[0])


class AsyncWatch(_Watching):
    """Like `Watch`, for `async for`. A cancelled wait loses no event."""

    def __aiter__(self) -> AsyncWatch:
        return self

    async def __anext__(self) -> WatchEvent:
        self._session.prepare()
        return self._apply(*await wait_async(self._native.next()))
