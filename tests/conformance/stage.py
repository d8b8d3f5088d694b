"""The processes and files of one scenario."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from builds import DRIVERS, LANGUAGES
from cluster import Cluster
from driver import Driver
from relay import Relay

# Longer than any wait in a scenario, so a lock that becomes free must have been released.
LONG_LEASE_MS = 120_000
# For scenarios that wait for a lease to expire.
SHORT_LEASE_MS = 3_000


class Stage:
    def __init__(self, driver: str, directory: Path, stack: contextlib.ExitStack):
        self.directory = directory
        self._driver = driver
        self.language = Path(driver).name
        self._stack = stack
        self._clients = 0
        self.cluster = self.new_cluster()

    def new_cluster(self, replicas: int = 1) -> Cluster:
        """A cluster that is not started yet."""
        cluster = Cluster(self.directory, replicas)
        self._stack.callback(cluster.kill)
        return cluster

    def relay(self) -> Relay:
        relay = Relay(self.cluster.address)
        self._stack.callback(relay.close)
        return relay

    def all_drivers(self) -> list[str]:
        """The driver under test, and those of the five libraries."""
        others = [DRIVERS / language for language in LANGUAGES]
        return sorted({self._driver, *(str(it) for it in others if it.is_file())})

    def client(
        self,
        *,
        driver: str | None = None,
        endpoints: str | None = None,
        lease_ms: int = LONG_LEASE_MS,
        variables: dict[str, str] | None = None,
        **settings: object,
    ) -> Driver:
        self._clients += 1
        name = f"client-{self._clients}"
        driver = driver or self._driver
        command = [driver, endpoints or self.cluster.address, name, str(lease_ms)]
        command += [f"{key}={value}" for key, value in settings.items()]
        client = Driver(command, self.directory / f"{name}.log", variables or {})
        self._stack.callback(client.kill)
        return client

    def client_logs(self) -> str:
        logs = sorted(self.directory.glob("client-*.log"))
        return "".join(f"-- {log.name}\n{log.read_text()[-1500:]}" for log in logs[-3:])


@contextlib.contextmanager
def stage(driver: str) -> Iterator[Stage]:
    """Starts a cluster. Its data is in memory, so a busy disk cannot keep a lock cold."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with (
        tempfile.TemporaryDirectory(prefix="conformance-", dir=memory) as directory,
        contextlib.ExitStack() as stack,
    ):
        made = Stage(driver, Path(directory), stack)
        made.cluster.start()
        yield made
