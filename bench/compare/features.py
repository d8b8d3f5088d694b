"""Times every feature through every interface that has it.

A complete run with a release build writes its table into docs/reference/performance.md.
"""

import argparse
import itertools
import math
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import machine
from chart import PAGE
from clusters import Etcd, Plumeria, PostgreSQL
from feature_cases import CASES, WATCHES_MAX, Case
from feature_report import Cell, Results, published, report, shown, title
from feature_workers import OURS, PEERS, TIMEOUT_S, Failure, Team, Worker
from report import filled
from selection import parse_with_choices

ROUNDS = 5
ROUND_MS = {"lockctl": 120, "etcdctl": 120}
DEFAULT_ROUND_MS = 40
# These runtimes JIT-compile a step only after many repetitions.
WARM_UP_MS = {"java": 400, "node": 150}
CHANGE_INTERVAL_S = 0.005
CHANGES_PER_ROUND = 60
# The changes are spread over this many of the watched locks.
CHANGED_LOCKS_MAX = 50
QUICK_SIZE_MAX = 128
NAMES = (f"bench/{number}x" for number in itertools.count())


@contextmanager
def sleeping_processes(count: int) -> Iterator[None]:
    """They wait for EOF on a pipe, so they cannot outlive this script."""
    output, end = os.pipe()
    sleepers = [subprocess.Popen(["cat"], stdin=output) for _ in range(count)]
    try:
        yield
    finally:
        os.close(end)
        os.close(output)
        for sleeper in sleepers:
            sleeper.wait()


def change_delays(writer: Worker, watcher: Worker, names: list[str]) -> list[float]:
    """Changes each name in turn, and returns the delays in ns.

    Changes follow a fixed schedule, so a stall counts for every change it delays.
    """
    delays: list[float] = []

    def collect(deadline: float) -> None:
        while len(delays) < len(names) and (sent := watcher.poll(deadline)):
            delays.append(time.monotonic_ns() - sent)

    began = time.monotonic()
    for number, name in enumerate(names):
        collect(began + number * CHANGE_INTERVAL_S)
        writer.send("publish", name, time.monotonic_ns())
        writer.poll(0)
    collect(time.monotonic() + TIMEOUT_S)
    if len(delays) < len(names):
        raise Failure(f"timed out with {len(delays)} of {len(names)} changes seen")
    return delays


class Row:
    """One case with one size."""

    def __init__(self, team: Team, case: Case, size: int, rounds: int) -> None:
        self.team, self.case, self.size, self.rounds = team, case, size, rounds
        self.has_waiters = case.helper == "queue"
        self.watches = 1 if self.has_waiters else size
        self.cells: dict[str, Cell] = {}
        self.names: dict[str, str] = {}
        # The name that each helper has prepared.
        self.prepared: dict[Worker, str] = {}

    def measure(self, interfaces: list[str]) -> dict[str, Cell]:
        is_watch = self.case.step == "watch"
        for interface in interfaces:
            if not is_watch or self.watches <= WATCHES_MAX.get(interface, math.inf):
                self.cells[interface] = Cell()
        turns = [self.watch] if is_watch else [self.round] * self.rounds
        with sleeping_processes(self.size if self.case.step == "cpu" else 0):
            for turn in [self.prepare, *turns]:
                for interface, cell in self.cells.items():
                    try:
                        if not cell.failure:
                            turn(interface)
                    except Failure as failure:
                        cell.failure = str(failure)
                        self.team.stop(interface, "main")
                        self.team.stop(interface, "rival")
                    self.team.stop(interface, "watcher")
        for role in ("holder", "rival", "helper"):
            self.team.stop(role=role)
        return self.cells

    def prepare(self, interface: str) -> None:
        case, name = self.case, next(NAMES)
        if case.helper:
            helper = self.team.helper(interface)
            if helper not in self.prepared:
                try:
                    self.prepare_helper(helper, name)
                except Failure:
                    # Its late response would be mistaken for the next one.
                    self.team.stop("go" if interface in OURS else interface, "helper")
                    raise
            name = self.prepared[helper]
        self.names[interface] = name
        if case.holder:
            self.team.worker(interface, "holder").run(case.holder, name)
        if case.rival:
            warm_up_ms = WARM_UP_MS.get(interface, 0)
            self.team.worker(interface, "rival").run(case.rival, name, 1, warm_up_ms)
        if case.step != "watch":
            self.time_step(interface, WARM_UP_MS.get(interface, 10))

    def prepare_helper(self, helper: Worker, name: str) -> None:
        if self.has_waiters:
            helper.run("fill", name)
            helper.run("queue", f"{name}/0", self.size)
        else:
            helper.run(self.case.helper, name, self.size)
        self.prepared[helper] = name

    def time_plain(self, interface: str, ms: int) -> int:
        return self.team.worker(interface).run("lock", f"{next(NAMES)}*", 1, ms)

    def time_step(self, interface: str, ms: int) -> float:
        case = self.case
        name = f"{next(NAMES)}*" if case.new_names else self.names[interface]
        rival = self.team.worker(interface, "rival") if case.rival else None
        if rival and self.size:
            # The rival starts first, and stops last.
            rival.send(case.rival, name, 1, ms + 20)
            time.sleep(0.01)
        ns = self.team.worker(interface).run(case.step, name, self.size, ms)
        if rival and self.size:
            rival.receive()
        return ns / self.size if case.per_element else ns

    def round(self, interface: str) -> None:
        cell, ms = self.cells[interface], ROUND_MS.get(interface, DEFAULT_ROUND_MS)
        cell.plain_ns.append(self.time_plain(interface, ms))
        is_plain = self.case.step == "lock"
        cell.ns.append(cell.plain_ns[-1] if is_plain else self.time_step(interface, ms))

    def watch(self, interface: str) -> None:
        cell, name = self.cells[interface], self.names[interface]
        ms = ROUND_MS.get(interface, DEFAULT_ROUND_MS)
        cell.plain_ns = [self.time_plain(interface, ms) for _ in range(self.rounds)]
        has_waiters, watches = self.has_waiters, self.watches
        changed = min(watches, CHANGED_LOCKS_MAX)
        writer = self.team.helper(interface)
        if not has_waiters:
            writer.run("fill", name, changed)
        watcher = self.team.worker(interface, "watcher")
        watcher.run("watch", name, watches)
        # With many watches, cover the bursts in which a client renews them all.
        count = CHANGES_PER_ROUND * self.rounds * (4 if watches > 1000 else 1)
        names = [f"{name}/{number % changed}" for number in range(count * 5 // 4)]
        try:
            # The first changes only warm up the new worker.
            delays = sorted(change_delays(writer, watcher, names)[-count:])
        finally:
            if not has_waiters:
                self.team.stop(role="helper")
        cell.ns = [delays[math.ceil(count * (0.5 if has_waiters else 0.99)) - 1]]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("programs", type=Path, help="directory from `bench/run build`")
    add("--peers", type=Path, required=True, help="directory from fetch-peers")
    add("--data", type=Path, default="/var/tmp", help="directory on a disk")
    add("--rounds", type=int, default=ROUNDS, help="default: %(default)s")
    add("--quick", action="store_true", help="run one round with small sizes")
    choices = {"cases": list(CASES), "interfaces": [*OURS, *PEERS]}
    return parse_with_choices(parser, choices)


def main() -> None:
    options = parse_options()
    programs, rounds = options.programs.resolve(), options.rounds
    flush_ms = machine.flush_ms(options.data)
    about = machine.describe(programs, f"The disk flushes a page in {flush_ms:.2f} ms.")
    print(about)
    results: Results = {}
    with ExitStack() as stack:
        data, peers = options.data, options.peers.resolve()
        services = (Plumeria(data, programs), Etcd(data, peers), PostgreSQL(data))
        clusters = {it.system: stack.enter_context(it) for it in services}
        team = Team(stack, programs, peers, clusters)
        for interface in set(WARM_UP_MS) & set(options.interfaces):
            # If a worker cannot start, the first cell reports it.
            with suppress(Failure):
                team.worker(interface).run("lock", f"{next(NAMES)}*", 1, 2000)
        for key, case in CASES.items():
            interfaces = [i for i in case.interfaces if i in options.interfaces]
            if key not in options.cases or not interfaces:
                continue
            results[key] = {}
            for size in case.sizes:
                size = min(size, QUICK_SIZE_MAX) if options.quick else size
                row = Row(team, case, size, 1 if options.quick else rounds)
                results[key][size] = row.measure(interfaces)
                cells = [f"{i} {shown(cell)}" for i, cell in row.cells.items()]
                print(f"{title(key, size)}: {', '.join(cells)}", file=sys.stderr)
    print(report(results, options.interfaces))
    rows = [row for sizes in results.values() for row in sizes.values()]
    if any(cell.failure for row in rows for cell in row.values()):
        sys.exit(1)
    has_all = len(results) == len(CASES) and set(options.interfaces) == {*OURS, *PEERS}
    if has_all and rounds >= ROUNDS and not options.quick and "release build" in about:
        PAGE.write_text(filled(PAGE, {"features": f"{about}\n\n{published(results)}"}))
        print(f"Wrote {PAGE}.")


if __name__ == "__main__":
    main()
