"""A client's background threads, which consume items from native queues."""

import _thread
import os
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from plumeria._waiting import sleep_of_new_thread, wait

if TYPE_CHECKING:
    from plumeria._native import Operation


_THREAD_PREFIX = "plumeria-"
# How long a background wait pauses when the process is out of descriptors or memory.
EXHAUSTED_PAUSE_S = 0.1


def has_other_threads() -> bool:
    """Whether the application has any thread other than the caller."""
    own = threading.get_ident()
    others = [thread for thread in threading.enumerate() if thread.ident != own]
    return any(not thread.name.startswith(_THREAD_PREFIX) for thread in others)


class UnlistedThread:
    """A daemon thread that is hidden from `threading.enumerate` and `active_count`.

    Its target must not log or run application code, which would make it visible.
    """

    def __init__(self, target: Callable[[], None]) -> None:
        self._target = target
        self._ended = threading.Event()

    def start(self) -> None:
        """Like `Thread.start`."""
        try:
            _thread.start_new_thread(self._run, ())
        except RuntimeError:
            self._ended.set()
            raise

    def is_alive(self) -> bool:
        """Like `Thread.is_alive`."""
        return not self._ended.is_set()

    def join(self, timeout: float | None = None) -> None:
        """Like `Thread.join`."""
        self._ended.wait(timeout)

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._ended.set()


AnyThread = threading.Thread | UnlistedThread


class Consumer:
    """Consumes a queue on one daemon thread per process, until the queue is closed."""

    def __init__(self, name: str) -> None:
        self._name = _THREAD_PREFIX + name
        self._threads: dict[int, AnyThread] = {}

    @property
    def thread(self) -> AnyThread | None:
        """This process's thread, if it has been started."""
        return self._threads.get(os.getpid())

    def is_caller(self) -> bool:
        """Whether the caller is currently handling an item."""
        return threading.current_thread() is self.thread

    def start[T](
        self, take: Callable[[], Operation[T | None]], handle: Callable[[T], None]
    ) -> None:
        """Starts the thread, unless another caller has just done so."""
        pid = os.getpid()
        sleep = sleep_of_new_thread()

        def next_item() -> T | None:
            while True:
                try:
                    return wait(take(), sleep)
                except OSError, MemoryError:
                    time.sleep(EXHAUSTED_PAUSE_S)

        def run() -> None:
            if self._threads.setdefault(pid, thread) is not thread:
                return
            try:
                while (item := next_item()) is not None:
                    self._handle(handle, item)
            except RuntimeError:
                # A greenlet survives a fork, but its wait belongs to the parent.
                if os.getpid() == pid:
                    raise

        thread = self._make_thread(run)
        # Record the thread only once it has started, so that the next call retries a
        # failed start.
        thread.start()
        self._threads.setdefault(pid, thread)

    def _make_thread(self, target: Callable[[], None]) -> AnyThread:
        return threading.Thread(target=target, name=self._name, daemon=True)

    def _handle[T](self, handle: Callable[[T], None], item: T) -> None:
        handle(item)


class UnlistedConsumer(Consumer):
    """A consumer that has a visible thread only while it is handling an item.

    This lets an application wait for every thread known to `threading` to exit.
    """

    _handler: threading.Thread | None = None

    def is_caller(self) -> bool:
        """Whether the caller is currently handling an item."""
        return threading.current_thread() is self._handler

    def _make_thread(self, target: Callable[[], None]) -> AnyThread:
        return UnlistedThread(target)

    def _handle[T](self, handle: Callable[[T], None], item: T) -> None:
        # `Thread.join` would make the calling thread visible to `threading`.
        handled = threading.Event()

        def run() -> None:
            try:
                handle(item)
            finally:
                handled.set()

        self._handler = threading.Thread(target=run, name=self._name, daemon=True)
        try:
            self._handler.start()
        except RuntimeError:
            # The process has too many threads, or the interpreter is shutting down.
            if threading.main_thread().is_alive():
                self._handler = threading.current_thread()
                handle(item)
        else:
            handled.wait()
