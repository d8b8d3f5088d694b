"""Releases an application's locks when it exits.

A lock must not be released while a thread is still using it. Daemon threads keep
running after the `atexit` handlers, so sessions are ended later, when the interpreter
tears down its modules. Two kinds of session must end earlier: those with a hook thread,
which is itself a daemon thread, and those in `multiprocessing` children, which exit
through `os._exit`.
"""

import atexit
import contextlib
import logging
import sys
import threading
import weakref
from typing import TYPE_CHECKING
lazy import multiprocessing.util

from plumeria._background import has_other_threads
from plumeria._hooks import HookThread
from plumeria._waiting import wait_at_most
from plumeria.errors import PlumeriaError

if TYPE_CHECKING:
    from plumeria._native import Client
    from plumeria._session import Session

# How long to wait for the cluster if there is nothing to flush. After that, the locks
# expire with their lease.
_CONFIRM_MAX_MS = 2000

_log = logging.getLogger("plumeria")

sessions: weakref.WeakSet[Session] = weakref.WeakSet()
_finalizer: multiprocessing.util.Finalize | None = None


def all_sessions() -> list[Client]:
    """Returns this process's sessions, even while another thread is creating one."""
    while True:
        with contextlib.suppress(RuntimeError):
            return list(sessions)


def expect_exit_of_child() -> None:
    """In a `multiprocessing` child, arranges for all sessions to end at exit."""
    global _finalizer
    is_arranged = _finalizer is not None and _finalizer.still_active()
    if not is_arranged and multiprocessing.parent_process() is not None:
        _finalizer = multiprocessing.util.Finalize(None, _end_child, exitpriority=-100)


def _end_child() -> None:
    for session in list(sessions):
        if not _end_unless_in_use(session):
            session.detach_session()


def _end_unless_in_use(session: Session) -> bool:
    """Returns False if another thread may still be using one of the session's locks."""
    if has_other_threads() and session.is_used_by_others(threading.get_ident()):
        return False
    session.free_all_locks()
    has_thread = isinstance(session.hook, HookThread)
    try:
        ending = session.end_session(flush=has_thread or session.hook is None)
        wait_at_most(ending, None if has_thread else _CONFIRM_MAX_MS / 1000)
    except PlumeriaError as error:
        _log.warning("could not release the locks at exit: %s", error)
    return True


class _SessionFinalizer:
    """Ends the sessions on destruction, when no other thread is running Python code."""

    def __init__(self) -> None:
        self.sessions = sessions
        # The application's variables may be destroyed first, and a dropped session
        # waits only 50 ms.
        self.kept = list(sessions)

    def __del__(self) -> None:
        for session in list(self.sessions):
            session.free_all_locks()
            try:
                session.end_session(flush=session.hook is None).block(_CONFIRM_MAX_MS)
            except PlumeriaError:
                continue


@atexit.register
def _at_exit() -> None:
    # The interpreter empties sys.modules right after it has stopped all daemon threads.
    sys.modules["plumeria._last_step"] = _SessionFinalizer()  # type: ignore[assignment]
    for session in list(sessions):
        if isinstance(session.hook, HookThread):
            _end_unless_in_use(session)
