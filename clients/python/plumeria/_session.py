"""Code shared by `Client` and `AsyncClient`."""

import asyncio
import contextlib
import dataclasses
import logging
import os
import sys
import time
import weakref
from collections.abc import Callable, Iterable
from typing import ClassVar, Literal, SupportsFloat

from plumeria import _exit, _native
from plumeria._background import AnyThread, Consumer
from plumeria._commit_order import watch_frameworks
from plumeria._hooks import Hook, HookTask, HookThread
from plumeria._listener import Delivery, Listener
from plumeria._reports import Reporter
from plumeria.errors import InvalidArgument, LockLost

# How long `close` waits for a client thread, which may be in a slow callback.
_JOIN_MAX_S = 2.0
_JOIN_POLL_S = 0.001
_LISTENER_JOIN_MAX_S = 1.0
# Maximum length of a string that an error message quotes. The shortest token is one
# character longer.
_SHOWN_MAX = 15
_NAME_MAX_BYTES = 255
_UNOBSERVED = contextlib.nullcontext()
_PICKLED_KEY = (
    "a client that was given credentials= cannot be pickled, because the pickle would "
    "contain its private key; remove that argument, and set LOCK_CREDENTIALS in every "
    "process that uses the client"
)
_OTHER_CLUSTER = (
    "this client was created before the plumeria_cluster fixture, so it would use "
    "another cluster; create it and its decorators in the test, or pass it endpoints"
)


class _Credentials(str):
    """Restricts pickling, to keep the private key out of brokers, caches and files."""

    def __reduce__(self) -> tuple[object, ...]:
        # Like multiprocessing's own key, it may be sent through the pipe to a new
        # child.
        context = sys.modules.get("multiprocessing.context")
        if context is None or context.get_spawning_popen() is None:
            raise TypeError(_PICKLED_KEY)
        return _Credentials, (str(self),)

    def __deepcopy__(self, memo: object) -> _Credentials:
        return self


@dataclasses.dataclass(frozen=True, repr=False)
class Settings:
    """A client's arguments for the native module. They can contain a secret."""

    endpoints: str | None
    name: str
    lease: float | None
    lock_delay: float | None
    connect_timeout: float | None
    tls_cert: str | os.PathLike[str] | None
    tls_key: str | os.PathLike[str] | None
    tls_ca: str | os.PathLike[str] | None
    tls_cluster: str | None
    on_revoke: Callable[[_native.Revocation], object] | None
    cache: bool | None = None
    on_session_lost: Callable[[LockLost], object] | None = None
    strict: bool = False
    listener: Listener | None = None
    credentials: str | None = None


class Session(_native.Client):
    """The native client and its threads. Lock objects and watches refer to it."""

    hook: Hook | None = None
    reporter: Reporter
    # The client, its class and its settings. Lock objects can outlive the client.
    origin: tuple[weakref.ref[BaseClient], type[BaseClient], Settings]
    delivery: Delivery | None = None
    # The value of `LOCK_ENDPOINTS` at creation, if the application passed no endpoints.
    default_endpoints: str | None = None
    # The value that an active fixture has given that variable.
    test_endpoints: ClassVar[str | None] = None
    # Members of running test clusters, whose clients ignore the environment variables.
    test_members: ClassVar[set[str]] = set()

    def __reduce__(self) -> tuple[object, ...]:
        """Pickles the client, so that all objects in one pickle share a new session."""
        reference, kind, settings = self.origin
        if (client := reference()) is None:
            # The client is gone, but its pickle needs only its class and settings.
            client = kind.__new__(kind)
            client._settings = settings
        return getattr, (client, "_session")

    def prepare(self, takes_lock: bool = False) -> None:
        """Call this before each operation that can open a session."""
        test = self.test_endpoints
        # Under a fixture, reject a client that has read a different `LOCK_ENDPOINTS`.
        if test and self.default_endpoints not in (None, test, _endpoints_from_env()):
            raise InvalidArgument(_OTHER_CLUSTER)
        if "multiprocessing.util" in sys.modules:
            _exit.expect_exit_of_child()
        watch_frameworks()
        self.reporter.start(self)
        if self.delivery is not None:
            self.delivery.start(self)
        if self.hook is not None:
            if takes_lock:
                self.check_not_in_hook()
            self.hook.start(self)

    def waiting(self, name: str, kind: str) -> contextlib.AbstractContextManager[None]:
        """Wraps a call that missed the cache."""
        return self.delivery.waiting(name, kind) if self.delivery else _UNOBSERVED

    def check_not_in_hook(self) -> None:
        """Rejects a call from the revoke hook that could wait for the hook itself."""
        if self.hook is not None and self.hook.is_caller():
            raise InvalidArgument(
                "a revoke hook must not acquire locks with its own client or close "
                "it, because that can deadlock"
            )

    def join_threads(self) -> None:
        """Waits until a closed client's threads have closed their descriptors."""
        for thread, limit in self._other_threads():
            thread.join(limit)

    async def join_threads_async(self) -> None:
        """Async version of `join_threads`, which also waits for the hook's task."""
        began = time.monotonic()
        task = self.hook.task if isinstance(self.hook, HookTask) else None
        if task is not None and task.get_loop() is asyncio.get_running_loop():
            await asyncio.wait([task], timeout=_JOIN_MAX_S)
        while any(
            time.monotonic() - began < limit for _, limit in self._other_threads()
        ):
            await asyncio.sleep(_JOIN_POLL_S)

    def _other_threads(self) -> list[tuple[AnyThread, float]]:
        """The client's other live threads, each with a join timeout in seconds."""
        limits: dict[Consumer, float] = {self.reporter.consumer: _JOIN_MAX_S}
        if isinstance(self.hook, HookThread):
            limits[self.hook.consumer] = _JOIN_MAX_S
        if self.delivery is not None:
            limits[self.delivery.consumer] = _LISTENER_JOIN_MAX_S
        threads = [
            (consumer.thread, limit)
            for consumer, limit in limits.items()
            if not consumer.is_caller()
        ]
        return [
            (thread, limit) for thread, limit in threads if thread and thread.is_alive()
        ]


class BaseClient:
    """Base class that holds a client's settings."""

    _hook_runner: ClassVar[type[Hook]]
    _reporter: ClassVar[type[Reporter]]

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        name: str | None = None,
        lease: float | None = None,
        lock_delay: float | None = None,
        connect_timeout: float | None = None,
        credentials: str | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
        tls_cluster: str | None = None,
        on_revoke: Callable[[_native.Revocation], object] | None = None,
        cache: bool | None = None,
        on_session_lost: Callable[[LockLost], object] | None = None,
        strict: bool = False,
        listener: Listener | None = None,
    ) -> None:
        """Validates the settings. The client connects on first use.

        Args:
            endpoints: Member addresses (`HOST:PORT` or `unix:PATH`), as a list or a
                comma-separated string. Default: the `LOCK_ENDPOINTS` environment
                variable, or the ports of `lock-server dev`.
            name: The holder name that operators see, of at most 255 bytes. Default: the
                script's name.
            lease: Seconds for which a dead or unreachable client keeps its locks, from
                0.5 to 3600. Default: 15.
            lock_delay: Extra seconds after the lease expires before the client's
                exclusive locks can be granted again. Default: 0.
            connect_timeout: Maximum seconds to look for a primary. Default: the call's
                timeout or grace period, or else 10.
            credentials: The line in the `credentials` file from `lock-server setup`,
                containing the endpoints and TLS settings. Default: `LOCK_CREDENTIALS`.
                A client with this argument cannot be pickled.
            tls_cert: The client's certificate. Default: `LOCK_TLS_CERT`.
            tls_key: The client's private key. Default: `LOCK_TLS_KEY`.
            tls_ca: The CA for the members' certificates. Default: `LOCK_TLS_CA`.
            tls_cluster: Cluster name in the members' certificates. Default:
                `LOCK_TLS_CLUSTER`, or "plumeria".
            on_revoke: A hook that flushes the protected data before a lock passes to
                another client. If it raises, the client keeps the lock and calls it
                again. It runs for one lock at a time and must not acquire locks.
            cache: If True, the client keeps each lock until another client wants it,
                and acquisitions under the same grant share a token. If False, it gives
                the lock back every time. Default: True if `on_revoke` is set;
                otherwise, only locks acquired in a tight loop are cached.
            on_session_lost: Called with the cause, once per lost session. All of that
                session's locks are invalid, and the next call opens a new session.
            strict: For tests. If True, warnings about unprotected transactions, such as
                "no-table", raise `plumeria.sql.UnsafeTransaction` instead.
            listener: Receives every `UseEvent` and `StateEvent` on a dedicated thread;
                see `plumeria.otel.Listener`. If it has a `waiting(name, kind)` method,
                each wait runs inside the context manager that the method returns.

        Raises:
            InvalidArgument: An argument, environment variable or TLS file is invalid.
        """
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = ",".join(endpoints)
        if isinstance(credentials, str):
            credentials = _Credentials(credentials)
        if credentials is None and {*str(endpoints).split(",")} <= Session.test_members:
            credentials = "test-cluster"
        for key, call in [
            ("on_revoke", on_revoke),
            ("on_session_lost", on_session_lost),
            ("listener", listener),
        ]:
            if call is not None and not callable(call):
                raise TypeError(
                    f"{key} must be callable, not {_describe_argument(call)}"
                )
        settings = Settings(
            endpoints,
            _script_name() if name is None else name,
            lease,
            lock_delay,
            connect_timeout,
            tls_cert,
            tls_key,
            tls_ca,
            tls_cluster,
            on_revoke,
            cache,
            on_session_lost,
            bool(strict),
            listener,
            credentials,
        )
        try:
            self.__setstate__(settings)
        except TypeError:
            # These checks give a clearer message than the native module.
            check_times(lease=lease, lock_delay=lock_delay)
            check_times(connect_timeout=connect_timeout)
            _check_cache(cache)
            _check_types("a str", str, credentials=credentials, tls_cluster=tls_cluster)
            paths = {"tls_cert": tls_cert, "tls_key": tls_key, "tls_ca": tls_ca}
            _check_types("a path", (str, os.PathLike), **paths)
            raise

    def _warn_if_closed(self) -> None:
        """Entering a closed client is allowed, as the block may not use any locks."""
        if self.state == "closed":
            logging.getLogger("plumeria").warning(
                "the client in this with statement is closed; create a new client to "
                "acquire locks"
            )

    @property
    def state(self) -> Literal["idle", "connected", "disconnected", "closed"]:
        """The session's state, for health checks. Reading it never blocks.

        It is "idle" if there is no session, and "disconnected" if no primary responds.
        """
        return self._session.state

    def __getstate__(self) -> Settings:
        """A pickled client contains only its settings. The copy has its own session."""
        return self._settings

    def __setstate__(self, settings: Settings) -> None:
        self._settings: Settings = settings
        self._session = Session(settings)
        self._session.origin = weakref.ref(self), type(self), settings
        self._session.reporter = self._reporter(settings.on_session_lost)
        if settings.endpoints is None and settings.credentials is None:
            self._session.default_endpoints = _endpoints_from_env()
        if settings.listener is not None:
            self._session.delivery = Delivery(settings.listener)
        if settings.on_revoke is not None:
            self._session.hook = self._hook_runner(settings.on_revoke, self._session)
        _exit.sessions.add(self._session)
        # A transaction can take its snapshot before the first acquisition.
        watch_frameworks()


def _endpoints_from_env() -> str:
    return os.environ.get("LOCK_ENDPOINTS", "")


def _script_name() -> str:
    script = os.path.basename(sys.argv[0]) if sys.argv else ""
    if script in ("", "-", "-c", "__main__.py"):
        spec = getattr(sys.modules.get("__main__"), "__spec__", None)
        script = (spec and spec.parent) or "python"
    # The application did not choose this name, so its length must not cause an error.
    return script.encode(errors="replace")[:_NAME_MAX_BYTES].decode(errors="ignore")


def check_options(options: _native.RequestOptions) -> None:
    """Reports which argument is invalid, since the native `TypeError` does not say."""
    timeout, cache, max_hold, outage_grace, _ = options
    check_times(timeout=timeout, max_hold=max_hold, outage_grace=outage_grace)
    _check_cache(cache)


def check_claim(ticket: object, options: _native.RequestOptions) -> None:
    """Reports which argument is invalid in a call that takes a ticket."""
    check_ticket(ticket)
    check_options(options)


def check_ticket(ticket: object) -> None:
    """The message does not show the value, which may contain a ticket."""
    if not isinstance(ticket, str):
        raise TypeError(f"the ticket must be a str, not {type(ticket).__name__}")


def _describe_argument(value: object) -> str:
    """Describes an invalid argument. A container or a long string may hold a secret."""
    is_short = isinstance(value, str) and len(value) <= _SHOWN_MAX
    return repr(value) if is_short or isinstance(value, int) else type(value).__name__


def check_times(**times: object) -> None:
    _check_types("a number of seconds", SupportsFloat, **times)


def _check_types(
    expected: str, types: type | tuple[type, ...], **values: object
) -> None:
    for key, value in values.items():
        if value is not None and not isinstance(value, types):
            problem = (
                f"{key} must be {expected} or None, not {_describe_argument(value)}"
            )
            raise TypeError(problem) from None


def _check_cache(cache: object) -> None:
    if not isinstance(cache, bool | None):
        problem = f"cache must be True, False or None, not {_describe_argument(cache)}"
        raise TypeError(problem) from None


def name_pairs(names: Iterable[str], shared: Iterable[str]) -> list[tuple[str, bool]]:
    """Returns a `(name, is_shared)` pair for each lock in a set."""
    if isinstance(names, str) or isinstance(shared, str):
        raise TypeError("lock_all() takes lists of names, not a single string")
    return [(name, False) for name in names] + [(name, True) for name in shared]
