"""Runs many clients of one library on one host, each holding one lock.

    crowd-LIBRARY CLIENTS LEASE_MS SPACING_US GRACE_MS

The process starts one client per spacing interval, configured by lockctl's environment
variables. When all have finished, and after each command on stdin, it prints a JSON
object whose `failed` field counts the clients that did not succeed. The commands are:

- `"AcquireOne"`: the first client acquires a new lock.
- `"CheckGuard"`: each client checks that it still holds its first lock.
"""

import json
import math
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from clusters import spawn
from network import Host

LEASE_S = 15
# On small systems, a process is limited to 20,000 file descriptors.
CLIENTS_EACH = 2500
# Client starts are spread evenly over one renewal interval, up to this rate.
ARRIVALS_PER_S = 286


class Crowd:
    """The clients start arriving immediately, and stop when the stack closes."""

    def __init__(
        self,
        stack: ExitStack,
        program: Path,
        host: Host,
        variables: dict[str, str],
        clients: int,
    ) -> None:
        self.host, self.clients = host, clients
        count = math.ceil(clients / CLIENTS_EACH)
        within_s = max(LEASE_S / 5, clients / ARRIVALS_PER_S)
        self.processes: list[subprocess.Popen[str]] = []
        for number in range(count):
            own = len(range(number, clients, count))
            numbers = (own, LEASE_S * 1000, round(within_s * 1e6 / own), 0)
            command = host.command(program, *map(str, numbers))
            self.processes.append(spawn(stack, command, variables))

    def wait_for_arrival(self) -> int:
        """Returns the number of clients that failed to acquire their lock."""
        return sum(map(failures, self.processes))

    def lost(self) -> int:
        for process in self.processes:
            print('"CheckGuard"', file=process.stdin)
        return sum(map(failures, self.processes))

    def time_request(self) -> float:
        """Seconds for a connected client to acquire a new lock; inf on failure."""
        began = time.monotonic()
        print('"AcquireOne"', file=self.processes[0].stdin)
        return math.inf if failures(self.processes[0]) else time.monotonic() - began


def failures(process: subprocess.Popen[str]) -> int:
    assert process.stdout
    if not (line := process.stdout.readline()):
        raise RuntimeError(f"{process.args!r} has exited")
    return int(json.loads(line)["failed"])
