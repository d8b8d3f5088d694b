"""The exceptions of this library. The message of each names its cause."""


class PlumeriaError(Exception):
    """Base class of all exceptions of this library.

    Attributes:
        name: The lock, semaphore or job that the error is about, or None. For a set,
            it is one of the locks.
    """

    name: str | None = None


class LockTimeout(PlumeriaError, TimeoutError):
    """A `with` block did not get its lock within the timeout.

    This includes `UnavailableTimeout`. To skip only a lock that is in use, catch
    `Unavailable` first.
    """


class LockLost(PlumeriaError):
    """The lock became invalid while it was in use. Another client may hold it."""


class Unavailable(PlumeriaError, ConnectionError):
    """No primary answered. The call can be repeated."""


class UnavailableTimeout(LockTimeout, Unavailable):
    """A timed wait ended while no primary answered. The lock may be free."""


class TransferUnknown(Unavailable):
    """A transfer got no answer, so the lock may be parked.

    Attributes:
        ticket: Pass it to the job, or to `cancel_ticket` of the same client. The
            message does not contain it.
    """

    ticket: str


class TicketSpent(PlumeriaError):
    """The ticket was already used, has expired, or was ended by an operator."""


class Denied(PlumeriaError, PermissionError):
    """The cluster refused the session, or its access rules do not allow the call."""


class LimitReached(PlumeriaError):
    """A limit of the cluster or of the client is reached."""


class UnavailableLimit(LimitReached, Unavailable):
    """A limit kept the primary busy until the timeout. Catch one of its bases."""


class Closed(PlumeriaError):
    """The client is closed."""


class Deadlock(PlumeriaError, RuntimeError):
    """A call would wait forever for a lock that an enclosing block holds."""


class NotHeld(PlumeriaError, RuntimeError):
    """A release has no acquire, or the lock is in the block of another thread."""


class InvalidArgument(PlumeriaError, ValueError):
    """An argument, an environment variable or a TLS file is wrong."""
