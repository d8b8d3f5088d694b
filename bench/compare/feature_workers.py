"""Runs the workers of `bench/run features` and `bench/run network`.

    PROGRAM SYSTEM ENDPOINTS 1 features

SYSTEM is `plumeria` or, for the Go worker, a peer such as `etcd`. DATABASE_URL points
to PostgreSQL. For each input line `STEP NAME SIZE MS`, the worker repeats the step for
MS milliseconds, at least once, and prints the mean time in ns. It replaces a `*` in
NAME with the iteration number. If it gets a wrong response, it exits with a message.

feature_cases.py and round_trip_cases.py describe the timed steps. A step with several
names uses NAME/0, NAME/1 and so on. The effects of the following steps last until the
worker exits:

- `hold` and `hold-shared` acquire a lock, and `connect-hold` does so with a new client.
- `block` acquires a lock, and makes another client wait for it (Go).
- `watch` opens SIZE watches, and from then on prints each published value.
- `fill` and `fill-permits` acquire SIZE locks or permits (Go).
- `publish` sets the value of a lock from `fill` to SIZE (Go).
- `queue` makes SIZE new clients wait for a lock (Go).
- `start-job` starts a run-once job that never finishes (Go and lockctl).
- `create-tables` creates the fence table and `counter` (Go).
"""

import os
import select
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from clusters import Cluster, Command, guarded

LIBRARIES = ("rust", "go", "java", "python", "node")
OURS = (*LIBRARIES, "http", "lockctl")
PEERS = ("etcd", "postgresql", "etcdctl")
ETCDCTL = "etcdctl/etcdctl"
TIMEOUT_S = 10


class Failure(Exception):
    """A worker has exited or is not responding."""


class Worker:
    def __init__(self, command: Command, variables: dict[str, str]) -> None:
        self.errors = tempfile.TemporaryFile("w+")
        self.unread = b""
        self.process = subprocess.Popen(
            guarded(command),
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.errors,
            bufsize=0,
        )

    def close(self) -> None:
        with self.errors, self.process:
            self.process.kill()

    def send(self, step: str, name: str, size: int = 1, ms: int = 0) -> None:
        assert self.process.stdin
        # `poll` reports a worker that has exited.
        with suppress(BrokenPipeError):
            self.process.stdin.write(f"{step} {name} {size} {ms}\n".encode())

    def poll(self, deadline: float) -> int | None:
        """Returns the next line of output, or None if the deadline passes."""
        assert (output := self.process.stdout)
        while b"\n" not in self.unread:
            left_s = max(0, deadline - time.monotonic())
            if not select.select([output], [], [], left_s)[0]:
                return None
            if not (data := os.read(output.fileno(), 65536)):
                self.errors.seek(0)
                raise Failure(f"exited: {' '.join(self.errors.read().split())[-400:]}")
            self.unread += data
        line, self.unread = self.unread.split(b"\n", 1)
        return int(line)

    def receive(self) -> int:
        if (answer := self.poll(time.monotonic() + TIMEOUT_S)) is None:
            raise Failure(f"timed out after {TIMEOUT_S} s")
        return answer

    def run(self, step: str, name: str, size: int = 1, ms: int = 0) -> int:
        self.send(step, name, size, ms)
        return self.receive()


class Team:
    """Workers that start on demand, and stop when the stack closes.

    `clusters` is keyed by system, and includes Plumeria and PostgreSQL.
    """

    def __init__(
        self,
        stack: ExitStack,
        programs: Path,
        peers: Path,
        clusters: dict[str, Cluster],
    ) -> None:
        self.programs, self.peers, self.clusters = programs, peers, clusters
        self.workers: dict[tuple[str, str], Worker] = {}
        stack.callback(self.stop)
        self.helper("go").run("create-tables", "counter")

    def worker(self, interface: str, role: str = "main") -> Worker:
        """Each role has its own process, and so its own client."""
        if (interface, role) not in self.workers:
            [database] = self.clusters["postgresql"].for_clients(fails=False)
            url = f"postgresql://bench@{database}/postgres"
            variables = self.cluster(interface).variables("worker")
            variables = variables | {"DATABASE_URL": url}
            self.workers[interface, role] = Worker(self.command(interface), variables)
        return self.workers[interface, role]

    def helper(self, interface: str) -> Worker:
        """The Go worker that prepares a case on this interface's service."""
        return self.worker("go" if interface in OURS else interface, "helper")

    def stop(self, interface: str | None = None, role: str | None = None) -> None:
        for key in list(self.workers):
            if interface in (None, key[0]) and role in (None, key[1]):
                self.workers.pop(key).close()

    def cluster(self, interface: str) -> Cluster:
        system = "plumeria" if interface in OURS else interface.removesuffix("ctl")
        return self.clusters[system]

    def command(self, interface: str) -> Command:
        cluster = self.cluster(interface)
        endpoints = ",".join(cluster.for_clients(fails=False))
        if interface in ("http", "lockctl", "etcdctl"):
            is_ours = interface in OURS
            tool = self.programs / "lockctl" if is_ours else self.peers / ETCDCTL
            script = Path(__file__).with_name("tool_worker.py")
            return [sys.executable, "-uB", script, interface, tool, endpoints]
        program = self.programs / (interface if interface in LIBRARIES else "go")
        return [program, cluster.system, endpoints, "1", "features"]
