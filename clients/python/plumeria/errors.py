"""The exceptions of this library. The message of each names its cause."""


class PlumeriaError(Exception):
    """Base class of all exceptions of this library."""


class LockTimeout(PlumeriaError, TimeoutError):
    """A `with` block did not get its lock within the timeout."""


class LockLost(PlumeriaError):
    """The lock became invalid while it was in use. Another client may hold it."""


class Unavailable(PlumeriaError, ConnectionError):
    """No primary answered. The call can be repeated."""


class Denied(PlumeriaError, PermissionError):
    """The cluster refused the session, or its access rules do not allow the call."""


class LimitReached(PlumeriaError):
    """A limit of the cluster or of the client is reached."""


class Closed(PlumeriaError):
    """The client is closed."""


class Deadlock(PlumeriaError, RuntimeError):
    """A thread or task would wait forever for a lock that it holds itself."""


class NotHeld(PlumeriaError, RuntimeError):
    """A thread or task released a lock that it does not hold."""


class InvalidArgument(PlumeriaError, ValueError):
    """An argument, an environment variable or a TLS file is wrong."""
