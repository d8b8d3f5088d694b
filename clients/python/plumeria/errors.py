"""The library's exceptions. Each one's message explains the cause."""

import dataclasses


@dataclasses.dataclass(frozen=True)
class Party:
    """A client of the cluster, as it describes itself."""

    client: str
    host: str
    pid: int


class PlumeriaError(Exception):
    """Base class for all exceptions raised by this library.

    Attributes:
        name: The affected lock, semaphore or job, or None. For a lock set, this is one
            of its locks.
    """

    name: str | None = None


class LockTimeout(PlumeriaError, TimeoutError):
    """A `with` block did not acquire its lock within the timeout.

    This includes `UnavailableTimeout`, so to skip only busy locks, catch `Unavailable`
    first.
    """

    _holder: tuple[str, str, int] | None = None

    @property
    def holder(self) -> Party | None:
        """Another client that held the lock or a permit just after the timeout.

        It is None after a try-acquire, or if the client could not look it up.
        """
        return None if self._holder is None else Party(*self._holder)


class LockLost(PlumeriaError):
    """The lock became invalid while it was in use. Another client may hold it."""


class Unavailable(PlumeriaError, ConnectionError):
    """No primary responded. You can retry the call."""


class UnavailableTimeout(LockTimeout, Unavailable):
    """The timeout expired while no primary was responding. The lock may be free."""


class TransferUnknown(Unavailable):
    """A transfer received no response, so the lock may be parked.

    Attributes:
        ticket: Pass this to the job, or to `cancel_ticket` on the same client. It is
            not included in the message.
    """

    ticket: str


class TicketSpent(PlumeriaError):
    """The ticket has been used, has expired, or was invalidated by an operator."""


class Denied(PlumeriaError, PermissionError):
    """The cluster rejected the session, or its access rules forbid the call."""


class LimitReached(PlumeriaError):
    """A cluster or client limit has been reached."""


class UnavailableLimit(LimitReached, Unavailable):
    """A limit kept the primary busy until the timeout. Catch either base class."""


class Closed(PlumeriaError):
    """The client is closed."""


class Deadlock(PlumeriaError, RuntimeError):
    """The call would wait forever for a lock held by an enclosing `with` block."""


class NotHeld(PlumeriaError, RuntimeError):
    """The release has no matching acquire, or another thread's block holds the lock."""


class InvalidArgument(PlumeriaError, ValueError):
    """An argument, environment variable or TLS file is invalid."""
