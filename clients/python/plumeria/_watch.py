"""Lock states, and watches that track them."""

import dataclasses
import types
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Literal

from plumeria._session import Session, check_times
from plumeria._waiting import wait, wait_async, wait_at_most

if TYPE_CHECKING:
    from plumeria._native import Edit, LockRow, Update

Kind = Literal[
    "state",
    "granted",
    "downgraded",
    "published",
    "released",
    "lost",
    "waiting",
    "left",
    "silent",
    "resumed",
]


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
    """Converts a lock's state from its native representation."""
    name, holders, waiters = row
    return LockState(
        name,
        tuple(Holder(*holder) for holder in holders),
        tuple(Waiter(*waiter) for waiter in waiters),
    )


def _apply_edits[Entry](
    entries: tuple[Entry, ...], edit: Edit, entry: Callable[..., Entry]
) -> tuple[Entry, ...]:
    remove, insert = edit
    for at in remove:
        entries = entries[:at] + entries[at + 1 :]
    for at, row in insert:
        entries = entries[:at] + (entry(*row),) + entries[at:]  # noqa: RUF005 (faster)
    return entries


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


class _BaseWatch:
    def __init__(self, session: Session, name: str, prefix: bool) -> None:
        self._session = session
        self._name = name
        self._prefix = prefix
        self._locks: dict[str, LockState] = {}
        self._start()

    def _start(self) -> None:
        self._native = self._session.watch(self._name, self._prefix)
        self._next_number = 0

    @property
    def locks(self) -> Mapping[str, LockState]:
        """The watched locks that have holders or waiters, as of the last event."""
        return types.MappingProxyType(self._locks)

    def _apply(self, update: Update) -> WatchEvent | None:
        """Returns None if the watch has restarted and has no event yet."""
        number, kind, rows, change = update
        # A KeyboardInterrupt can drop an update that later edits depend on.
        if number != self._next_number:
            self._start()
            return None
        lock = None
        if kind == "state":
            self._locks.clear()
            self._locks.update((row[0], lock_state(row)) for row in rows)
        elif change is not None:
            name, holders, waiters = change
            old = self._lock(name)
            lock = LockState(
                name,
                _apply_edits(old.holders, holders, Holder),
                _apply_edits(old.waiters, waiters, Waiter),
            )
            if lock.holders or lock.waiters:
                self._locks[name] = lock
            else:
                self._locks.pop(name, None)
        self._next_number += 1
        return WatchEvent(kind, lock if self._prefix else self._lock(self._name))

    def _lock(self, name: str) -> LockState:
        return self._locks.get(name) or LockState(name)


class Watch(_BaseWatch):
    """An infinite iterator of `WatchEvent`, as returned by `Client.watch`."""

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> WatchEvent:
        self._session.prepare()
        return self._apply(wait(self._native.next())) or next(self)

    def poll(self, timeout: float) -> WatchEvent | None:
        """Returns the next event, or None after `timeout` seconds, which may be 0."""
        check_times(timeout=timeout)
        self._session.prepare()
        update = wait_at_most(self._native.next(), timeout)
        if update is None:
            return None
        return self._apply(update[0]) or self.poll(timeout)


class AsyncWatch(_BaseWatch):
    """Like `Watch`, but for `async for`. Cancelling a wait never drops an event."""

    def __aiter__(self) -> AsyncWatch:
        return self

    async def __anext__(self) -> WatchEvent:
        self._session.prepare()
        return self._apply(await wait_async(self._native.next())) or await anext(self)
