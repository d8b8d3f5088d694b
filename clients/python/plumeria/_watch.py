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
    """A client that is waiting for a lock."""

    client: str
    host: str
    pid: int
    shared: bool


@dataclasses.dataclass(frozen=True)
class Holder:
    """A client that is using or caching a lock."""

    client: str
    host: str
    pid: int
    shared: bool
    token: int
    value: str | None


@dataclasses.dataclass(frozen=True)
class LockState:
    """A lock's state, with up to 1,000 holders and 1,000 waiters, oldest first."""

    name: str
    holders: tuple[Holder, ...] = ()
    waiters: tuple[Waiter, ...] = ()

    @property
    def value(self) -> str | None:
        """The value published by the oldest holder, or None if there is none."""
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
    """An event reported by a watch.

    Attributes:
        kind: "state" is sent first, and again whenever the watch has missed changes.
            Changes are "granted", "downgraded", "published", "released", "lost",
            "waiting" or "left". "silent" means that no primary is responding, so the
            state may be stale until "resumed".
        lock: The watched lock after this event. In a prefix watch, this is the lock
            that changed, or None if the event is not a change.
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
    """An infinite iterator of `WatchEvent`, as returned by `Client.watch`."""

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> WatchEvent:
        self._session.prepare()
        return self._apply(*wait(self._native.next()))

    def poll(self, timeout: float) -> WatchEvent | None:
        """Returns the next event, or None after `timeout` seconds, which may be 0."""
        self._session.prepare()
        update = wait_at_most(self._native.next(), timeout)
        return None if update is None else self._apply(*update[0])


class AsyncWatch(_Watching):
    """Like `Watch`, but for `async for`. Cancelling a wait never drops an event."""

    def __aiter__(self) -> AsyncWatch:
        return self

    async def __anext__(self) -> WatchEvent:
        self._session.prepare()
        return self._apply(*await wait_async(self._native.next()))
