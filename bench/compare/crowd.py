"""Many clients of one library on one host, which hold one lock each.

    crowd-LIBRARY CLIENTS LEASE_MS SPACING_US GRACE_MS

The program starts one client per spacing, with the settings in lockctl's variables.
When all have finished, and after each order on its input, it prints a JSON object
whose field `failed` counts the clients that did not succeed. The orders are:

- `"AcquireOne"`: the first client acquires a new lock.
- `"CheckGuard"`: each client checks that it still has its first lock.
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
# A process may have 20,000 descriptors on small systems.
CLIENTS_EACH = 2500
# Clients start evenly within one renewal interval, but no faster than this.
ARRIVALS_PER_S = 286


class Crowd:
    """The clients begin to arrive at once, and end with the stack."""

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
        """Returns the number of clients that got no lock."""
        return sum(map(failures, self.processes))

    def lost(self) -> int:
        for process in self.processes:
            print('"CheckGuard"', file=process.stdin)
        return sum(map(failures, self.processes))

    def time_request(self) -> float:
        """Seconds until a connected client has a new lock, or infinity if it fails."""
        began = time.monotonic()
        print('"AcquireOne"', file=self.processes[0].stdin)
        return math.inf if failures(self.processes[0]) else time.monotonic() - began


def failures(process: subprocess.Popen[str]) -> int:
    assert process.stdout
    if not (line := process.stdout.readline()):
        raise RuntimeError(f"{process.args!r} has exited")
    return int(json.loads(line)["failed"])
