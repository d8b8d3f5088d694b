"""Delivers a client's acquisitions and state changes to its listener (C15)."""

import contextlib
import dataclasses
import inspect
import logging
import math
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Literal

from plumeria._background import Consumer
from plumeria._functions import has_run

if TYPE_CHECKING:
    from plumeria._native import Client, Observed, Row

# Minimum interval between reports of listener failures.
_FAILURE_INTERVAL_S = 60.0


@dataclasses.dataclass(frozen=True)
class UseEvent:
    """Reports the end of an acquisition, or a failed acquire call.

    Attributes:
        name: Name of the lock, semaphore or job. A lock set emits one event per lock.
        kind: What the call requested.
        wait: Seconds from the call until it succeeded or failed.
        hold: Seconds for which the lock was held, or 0 if it was never granted.
        outcome: Only "released", "transferred" and "lost" mean that it was granted.
    """

    name: str
    kind: Literal["lock", "permit", "run"]
    wait: float
    hold: float
    outcome: Literal[
        "released",
        "transferred",
        "lost",
        "timeout",
        "skipped",
        "unavailable",
        "cancelled",
        "error",
    ]


@dataclasses.dataclass(frozen=True)
class StateEvent:
    """Reports a change in the client's state."""

    change: Literal[
        "connected", "disconnected", "suspended", "resumed", "lost", "closed"
    ]


Listener = Callable[[UseEvent | StateEvent], object]


_deliveries: weakref.WeakValueDictionary[int, Delivery] = weakref.WeakValueDictionary()


def all_deliveries() -> list[Delivery]:
    """Includes those of dropped clients, until their last event has been delivered."""
    return [it for reference in _deliveries.valuerefs() if (it := reference())]


class Delivery:
    """Runs a listener on a dedicated thread, and logs its failures."""

    def __init__(self, listener: Listener) -> None:
        if inspect.iscoroutinefunction(listener):
            raise TypeError(
                "the listener runs on a thread, so it must not be a coroutine function"
            )
        if isinstance(listener, type):
            raise TypeError(f"pass an instance as the listener: {listener.__name__}()")
        self.listener = listener
        # For each process: the event queue, and the lock that keeps events in order.
        self._sources: dict[int, tuple[Observed, threading.Lock]] = {}
        self._next_report = -math.inf
        self.consumer = Consumer("listener")

    def start(self, client: Client) -> None:
        """Starts the thread, unless this process already has one."""
        if self.consumer.thread is None:
            observed = client.observed()
            self._sources.setdefault(os.getpid(), (observed, threading.Lock()))
            _deliveries[id(self)] = self
            # Python cannot start a thread once the interpreter is shutting down.
            with contextlib.suppress(RuntimeError):
                self.consumer.start(observed.ready, lambda _: self.flush())

    def flush(self) -> None:
        """Delivers all pending events on the calling thread."""
        if source := self._sources.get(os.getpid()):
            with source[1]:
                self._deliver(source[0].take())

    def current_uses(self, is_granted: bool) -> list[tuple[str, str]]:
        """The name and kind of each holder, or of each waiter."""
        source = self._sources.get(os.getpid())
        return source[0].current_uses(is_granted) if source else []

    def _deliver(self, rows: list[Row]) -> None:
        for use, word in rows:
            try:
                event = UseEvent(*use, word) if use else StateEvent(word)
                has_run(self.listener, self.listener(event))
            except BaseException:
                # Even SystemExit must not stop this thread.
                self._report()

    @contextlib.contextmanager
    def waiting(self, name: str, kind: str) -> Iterator[None]:
        """Wraps a wait in the listener's `waiting`, which cannot affect its outcome."""
        end: Callable[..., object] | None = None
        error: tuple[Any, ...] = (None, None, None)
        try:
            if hook := getattr(self.listener, "waiting", None):
                (span := hook(name, kind)).__enter__()
                end = span.__exit__
        except Exception:
            self._report()
        try:
            yield
        except BaseException as raised:
            error = (type(raised), raised, raised.__traceback__)
            raise
        finally:
            try:
                if end is not None:
                    end(*error)
            except Exception:
                self._report()

    def _report(self) -> None:
        if time.monotonic() >= self._next_report:
            self._next_report = time.monotonic() + _FAILURE_INTERVAL_S
            logging.getLogger("plumeria").exception(
                "the listener failed; locks are not affected"
            )
