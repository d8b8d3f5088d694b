"""The threads of a client, which take items from native queues."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from plumeria._waiting import sleep_of_new_thread, wait

if TYPE_CHECKING:
    from plumeria._native import Operation

T = TypeVar("T")

THREAD_PREFIX = "plumeria-"


class Consumer:
    """A daemon thread in each process that uses the client. It ends with its queue."""

    def __init__(self, name: str) -> None:
        self._name = THREAD_PREFIX + name
        self._threads: dict[int, threading.Thread] = {}

    @property
    def thread(self) -> threading.Thread | None:
        """The thread of this process, if it was started."""
        return self._threads.get(os.getpid())

    def start(
        self, take: Callable[[], Operation[T | None]], handle: Callable[[T], None]
    ) -> None:
        """Starts the thread, unless another caller has just done so."""
        pid, sleep = os.getpid(), sleep_of_new_thread()

        def run() -> None:
            try:
                while (item := wait(take(), sleep)) is not None:
                    handle(item)
            except RuntimeError:
                # A greenlet survives a fork, but its wait belongs to the parent.
                if os.getpid() == pid:
                    raise

        thread = threading.Thread(target=run, name=self._name, daemon=True)
        if self._threads.setdefault(pid, thread) is thread:
            thread.start()
