"""What `Client` and `AsyncClient` have in common."""

from __future__ import annotations

import dataclasses
import os
import sys
from collections.abc import Callable, Iterable
from typing import ClassVar

from plumeria import _exit, _native
from plumeria._hooks import HookTask, HookThread


@dataclasses.dataclass(frozen=True)
class Settings:
    """The arguments of a client, as the native module reads them."""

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


class Session(_native.Client):
    """The native client with its hook. Lock objects and watches refer to it."""

    hook: HookThread | HookTask | None = None

    def prepare(self) -> None:
        """Call this before each operation that can open a session."""
        _exit.expect_exit_of_child()
        if self.hook is not None:
            self.hook.start(self)


class BaseClient:
    """The settings of a client."""

    _hook_runner: ClassVar[type[HookThread | HookTask]]

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        name: str | None = None,
        lease: float | None = None,
        lock_delay: float | None = None,
        connect_timeout: float | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
        tls_cluster: str | None = None,
        on_revoke: Callable[[_native.Revocation], object] | None = None,
    ) -> None:
        """Checks the settings. The client connects at its first use.

        Args:
            endpoints: Addresses of the members as `HOST:PORT` or `unix:PATH`, in a
                list or separated by commas. Default: the variable `LOCK_ENDPOINTS`,
                or the ports of `lock-server dev`.
            name: Name that operators see as the holder. Default: the script's name.
            lease: Seconds for which the locks of a dead or unreachable client stay
                taken, from 0.5 to 3600. Default: 15.
            lock_delay: Further seconds for which the exclusive locks of such a client
                stay closed. Default: 0.
            connect_timeout: Longest search for a primary in seconds. Default: 10.
            tls_cert: Certificate of the client. Default: `LOCK_TLS_CERT`.
            tls_key: Private key of the client. Default: `LOCK_TLS_KEY`.
            tls_ca: CA of the members' certificates. Default: `LOCK_TLS_CA`.
            tls_cluster: Cluster name in the members' certificates. Default:
                `LOCK_TLS_CLUSTER`, or "plumeria".
            on_revoke: Writes out what a lock protects, before another client gets the
                lock. If it raises an exception, the client keeps the lock and calls
                it again. It runs for one lock at a time and must not acquire locks.

        Raises:
            InvalidArgument: An argument, a variable or a TLS file is wrong.
        """
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = ",".join(endpoints)
        if on_revoke is not None and not callable(on_revoke):
            raise TypeError(f"on_revoke must be callable, not {on_revoke!r}")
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
        )
        self.__setstate__(settings)

    def __getstate__(self) -> Settings:
        """A pickled client contains only its settings. The copy has its own session."""
        return self._settings

    def __setstate__(self, settings: Settings) -> None:
        self._settings: Settings = settings
        self._session = Session(settings)
        if settings.on_revoke is not None:
            self._session.hook = self._hook_runner(settings.on_revoke)
        _exit.sessions.add(self._session)


def _script_name() -> str:
    script = os.path.basename(sys.argv[0]) if sys.argv else ""
    if script in ("", "-", "-c", "__main__.py"):
        spec = getattr(sys.modules.get("__main__"), "__spec__", None)
        script = (spec and spec.parent) or "python"
    return script.encode(errors="replace").decode()


def name_pairs(names: Iterable[str], shared: Iterable[str]) -> list[tuple[str, bool]]:
    """The locks of a set, each with whether it is shared."""
    if isinstance(names, str) or isinstance(shared, str):
        raise TypeError("lock_all() takes lists of names, not a single string")
    return [(name, False) for name in names] + [(name, True) for name in shared]
