"""Kills the primary of many clients in Go, and starts it again after 30 s.

Each directory has lock-server, lockctl and crowd-go. The members use TLS.
"""

import argparse
import json
import math
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from clusters import Command, Plumeria, guarded

# A process may have 20,000 descriptors on small systems.
CLIENTS_EACH = 5000
SPACING_US = 3500
RESTART_S = 30
# Time for each client until all have their spare connections again.
SETTLE_S = 0.0055
BUSY_LOOP = """
import sys, time
began = time.monotonic()
while True:
    if time.process_time() > float(sys.argv[1]) * (time.monotonic() - began):
        time.sleep(0.005)
"""


def spawn(
    stack: ExitStack, command: Command, variables: dict[str, str]
) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    process = subprocess.Popen(
        guarded(command), env=variables, stdin=pipe, stdout=pipe, text=True, bufsize=1
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


class Crowd:
    """A cluster, and clients that hold one lock each. They end with the stack."""

    def __init__(self, stack: ExitStack, programs: Path, clients: int) -> None:
        self.cluster = Plumeria(Path(tempfile.gettempdir()), programs, True)
        rules = "[[rule]]\nclient = '*'\nmay = ['acquire', 'list']"
        (self.cluster.dir / "rules.toml").write_text(rules)
        stack.enter_context(self.cluster)
        endpoints = {"LOCK_ENDPOINTS": ",".join(self.cluster.for_clients(False))}
        self.variables = self.cluster.variables("worker") | endpoints
        count = math.ceil(clients / CLIENTS_EACH)
        numbers = (clients // count, 15_000, SPACING_US * count, 0)
        command: Command = [programs / "crowd-go", *map(str, numbers)]
        self.processes = [spawn(stack, command, self.variables) for _ in range(count)]
        if failed := self.failures():
            raise RuntimeError(f"{failed} clients got no lock")

    def failures(self) -> int:
        lines = [p.stdout.readline() for p in self.processes if p.stdout]
        return sum(json.loads(line)["failed"] for line in lines)

    def execute(self, order: str) -> int:
        """Returns the number of failures."""
        for process in self.processes:
            print(json.dumps(order), file=process.stdin)
        return self.failures()

    def primary_percent(self, seconds: float) -> float:
        before = self.cluster.cpu_us()[self.cluster.primary]
        time.sleep(seconds)
        return (self.cluster.cpu_us()[self.cluster.primary] - before) / seconds / 1e4

    def kill(self, settle_s: float) -> str:
        cluster = self.cluster
        cluster.wait()
        began = time.monotonic()
        cluster.members[cluster.primary].kill()
        failed, took = self.execute("Acquire"), time.monotonic() - began
        time.sleep(max(0, RESTART_S - took))
        cluster.members[cluster.primary].wait()
        cluster.members[cluster.primary] = cluster.start(cluster.primary)
        time.sleep(max(1, began + settle_s - time.monotonic()))
        status, lost = cluster.lockctl("status").returncode, self.execute("CheckGuard")
        served = f"served after {took:.2f} s, {failed} failed"
        return f"{served}; {lost} locks lost so far; status exits with {status}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run crowd", description=__doc__)
    add = parser.add_argument
    add("folders", metavar="DIR", type=Path, nargs="+")
    add("--clients", type=int, default=15_000)
    add("--kills", type=int, default=5)
    add("--busy", type=float, default=0, help="share of a core for a busy loop")
    add("--waiters", action="store_true", help="at the end, all wait for one lock")
    options = parser.parse_args()
    settle_s = 15 + options.clients * SETTLE_S
    for directory in options.folders:
        with ExitStack() as stack:
            crowd = Crowd(stack, directory.resolve(), options.clients)
            time.sleep(settle_s / 2)
            print(f"{directory}: idle primary {crowd.primary_percent(15):.2f} %")
            if options.busy:
                spawn(stack, [sys.executable, "-c", BUSY_LOOP, str(options.busy)], {})
            for _ in range(options.kills):
                print(f"{directory}: {crowd.kill(settle_s)}")
            if options.waiters:
                crowd.cluster.wait()
                crowd.execute("Wait")
                time.sleep(3)
                print(f"{directory}: with waiters {crowd.primary_percent(15):.2f} %")


if __name__ == "__main__":
    main()
