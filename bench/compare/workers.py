"""Runs the workers in bench/libraries.

    PROGRAM SYSTEM ENDPOINTS TASKS WORK

SYSTEM is `plumeria`, `valkey`, `valkey-waits`, `etcd` or `zookeeper`. With several
addresses, `valkey` uses Redlock. The TASKS share one client, and repeat a step:

- `new` acquires and releases a name that was never used.
- `moving` does that with one of 10,000 names that all processes use (Go).
- `cached` does that 1,000 times with one name.
- `fenced` does it once with that name, and reads the token (Go).
- `minimal` and `greedy` use the protocol without a library (Rust).
- `hold` acquires 250 new names in that way, and keeps them (Rust).
- `failover` is like `new`, but starts another attempt after 100 ms (Go).
- `waiter` releases a lock that a second client is waiting for, once (Go).
- `revoke` acquires a lock that a second client has cached, once (Go).

Each input line is a deadline, as Unix time in ms. The worker runs until then, and
prints the number of steps that finished before the deadline. With one task, the Go
worker also prints the time of each step in µs. For the last three workloads, it prints
only the longest step. A worker is idle between lines, so systems can take turns and
stay warm.
"""

import math
import random
import select
import signal
import subprocess
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from clusters import Cluster, guarded

Values = dict[str, float]
# Timeout for a worker's response.
TIMEOUT_S = 120


@dataclass(frozen=True)
class Load:
    program: Path
    work: str
    tasks: int = 1
    processes: int = 1
    identity: str = "worker"


class Workers:
    """Connected workers. They are stopped when the stack closes."""

    def __init__(self, stack: ExitStack, cluster: Cluster, load: Load) -> None:
        self.cluster, self.load = cluster, load
        fails = load.work in ("failover", "waiter", "revoke")
        endpoints = ",".join(cluster.for_clients(fails))
        arguments = [cluster.system, endpoints, str(load.tasks), load.work]
        self.processes: list[subprocess.Popen[bytes]] = []
        # The times of the steps in all rounds, if the workers print them.
        self.steps_us: list[int] = []
        for started in range(1, load.processes + 1):
            process = subprocess.Popen(
                guarded([load.program, *arguments]),
                env=cluster.variables(load.identity),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            self.processes.append(process)
            # Starting many processes at once would starve the members of CPU.
            if started % 4 == 0 or started == load.processes:
                self.begin(0)
                self.end()

    def begin(self, seconds: float) -> None:
        deadline = b"%d\n" % ((time.time() + seconds) * 1000)
        for process in self.processes:
            assert process.stdin
            with suppress(BrokenPipeError):
                process.stdin.write(deadline)

    def end(self) -> int:
        total = 0
        for output in (p.stdout for p in self.processes if p.stdout):
            answers = select.select([output], [], [], TIMEOUT_S)[0]
            if not answers or not (line := output.readline()):
                raise RuntimeError(f"{self.load} has failed on {self.cluster.system}")
            steps, *times = map(int, line.split())
            total += steps
            self.steps_us += times
        return total

    def measure(self, seconds: float) -> Values:
        """Acquisitions per second, and the latency of one acquisition.

        One round has too few steps for a percentile, so it covers all rounds so far.
        """
        before = self.cluster.cpu_us()
        self.begin(seconds)
        # On average, each task has done half of its last step at the deadline.
        # With one name, only its holder makes progress.
        working = self.load.tasks * self.load.processes
        steps = self.end() + (1 if self.load.work == "fenced" else working) / 2
        uses = steps * (1000 if self.load.work == "cached" else 1)
        used = [b - a for a, b in zip(before, self.cluster.cpu_us(), strict=True)]
        values = {
            "rate": uses / seconds,
            "primary_us": used[self.cluster.primary] / uses,
            "servers_us": sum(used) / uses,
        }
        if self.steps_us and self.load.work != "cached":
            rank = math.ceil(0.99 * len(self.steps_us))
            values["p99_ms"] = sorted(self.steps_us)[rank - 1] / 1000
        return values

    def fail_primary(self, how: signal.Signals) -> Values:
        """Longest time without a grant."""
        primary = self.cluster.members[self.cluster.primary]
        # Members behave differently during the first second of a view.
        if self.load.work == "failover":
            self.begin(2)
            self.end()
            self.begin(1)
            time.sleep(0.2)
            primary.send_signal(how)
        else:
            time.sleep(random.uniform(2, 5))
            primary.send_signal(how)
            self.begin(1)
        return {"gap_ms": self.end() / 1000}
