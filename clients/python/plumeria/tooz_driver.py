"""A lock driver for tooz, OpenStack's coordination library.

The URL is `plumeria://HOST:PORT,HOST:PORT?lease=15&connect_timeout=10`. If it contains
no hosts, the driver reads `LOCK_ENDPOINTS`. TLS uses the same environment variables as
`Client`. Groups are not supported.
"""

import contextlib
import urllib.parse
from collections.abc import Iterator
from typing import Any

import tooz
from tooz import coordination, locking

import plumeria


@contextlib.contextmanager
def _tooz_errors() -> Iterator[None]:
    try:
        yield
    except plumeria.Unavailable as error:
        raise coordination.ToozConnectionError(str(error), cause=error) from error
    except plumeria.PlumeriaError as error:
        raise tooz.ToozError(str(error), cause=error) from error


def _lock_name(name: bytes | str) -> str:
    """tooz allows arbitrary bytes in names. Percent-encoding keeps them distinct."""
    return urllib.parse.quote(name, safe="/:@")


class Lock(locking.Lock):
    """A tooz lock. Threads can share it."""

    def __init__(self, name: bytes, client: plumeria.Client) -> None:
        super().__init__(name)
        with _tooz_errors():
            self._exclusive = client.lock(_lock_name(name))
            self._shared = client.lock(_lock_name(name), shared=True)

    def acquire(
        self,
        blocking: bool | float = True,
        shared: bool = False,
        timeout: float | None = None,
    ) -> bool:
        """Acquires the lock. If `blocking` is a number, it is a timeout in seconds."""
        if blocking is not True:
            timeout = float(blocking)
        lock = self._shared if shared else self._exclusive
        with _tooz_errors():
            try:
                return lock.acquire(True, timeout)
            except plumeria.UnavailableTimeout:
                # In tooz, False only means that the timeout expired.
                return False

    def release(self) -> bool:
        """Returns False if the lock was not held, or was lost."""
        lock = self._shared if self._shared.locked() else self._exclusive
        try:
            lock.release()
        except plumeria.NotHeld, plumeria.LockLost:
            return False
        return True

    def is_still_owner(self) -> bool:
        """Whether the lock is held through this object and is valid."""
        return self._exclusive.locked() or self._shared.locked()


class Driver(coordination.CoordinationDriver):
    """A coordinator backed by one `Client`. It does not need a heartbeat."""

    CHARACTERISTICS = (
        coordination.Characteristics.DISTRIBUTED_ACROSS_THREADS,
        coordination.Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        coordination.Characteristics.LINEARIZABLE,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]):
        super().__init__(member_id, parsed_url, options)
        unknown = sorted(options.keys() - {"lease", "connect_timeout"})
        if unknown:
            raise tooz.ToozError(
                f"the Plumeria driver has no option {unknown[0]!r}; "
                "the supported options are 'lease' and 'connect_timeout'"
            )
        self._endpoints: str | None = parsed_url.netloc or None
        self._options: dict[str, Any] = {
            key: float(values[-1]) for key, values in options.items()
        }
        self._client: plumeria.Client | None = None

    def _start(self) -> None:
        with _tooz_errors():
            name = _lock_name(self._member_id)
            client = plumeria.Client(self._endpoints, name=name, **self._options)
            client.connect()
        self._client = client

    def _stop(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            with _tooz_errors():
                client.close()

    def get_lock(self, name: bytes) -> Lock:
        """Returns the lock with this name."""
        if self._client is None:
            raise tooz.ToozError("the coordinator is not started; call start() first")
        return Lock(name, self._client)
