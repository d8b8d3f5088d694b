"""Times each operation behind delayed links and slow flushes, and counts its waits.

A count is the time that a longer delay of one kind adds, divided by that delay. A
complete run with a release build writes its tables into the manual and the README.
"""

import argparse
import itertools
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import machine
import round_trip_report as report
import slow_network as slow
from clusters import Cluster
from feature_workers import OURS, Team
from round_trip_cases import CASES, PEERS, Case
from round_trip_report import BASE, FLUSH, Results
from selection import parse_with_choices

ROUND_TRIP_MS, FLUSH_MS = 1, 2
# The delay that is added in order to count waits.
ADDED_MS = 10
ROUNDS, ROUND_MS = 5, 50
# Counting needs only a few steps, because the added delay is far above the noise.
COUNT_MS = 120
# These runtimes JIT-compile a step only after many repetitions.
FIRST_WARM_UP_MS = {"java": 1000, "zookeeper": 5000}
WARM_UP_MS = {"java": 300, "node": 100, "zookeeper": 300}
INTERFACES = (*OURS, *PEERS, "postgresql")
NAMES = (f"bench/{number}x" for number in itertools.count())


@dataclass
class Column:
    """One interface, with or without TLS."""

    team: Team
    interface: str
    has_tls: bool
    # The name that the helper has prepared for the current case.
    name: str = field(init=False)

    def warm_up(self) -> None:
        """Warms up the servers and the main worker."""
        ms = FIRST_WARM_UP_MS.get(self.interface, 0)
        self.team.worker(self.interface).run("lock", f"{next(NAMES)}*", 1, ms)

    def prepare(self, case: Case) -> None:
        self.name = next(NAMES)
        if case.helper:
            self.team.helper(self.interface).run(case.helper, self.name)
        # A new worker's first step includes its startup time.
        self.time_ms(case, 0)
        if self.interface in WARM_UP_MS:
            self.time_ms(case, WARM_UP_MS[self.interface])

    def time_ms(self, case: Case, ms: int) -> float:
        name = f"{next(NAMES)}*" if case.new_names else self.name
        if case.processes > 1:
            return self.time_turns_ms(case, ms * case.processes)
        worker = self.team.worker(self.interface, "keeper" if case.keeps else "main")
        return worker.run(case.step, name, case.size, ms) / 1e6

    def time_turns_ms(self, case: Case, ms: int) -> float:
        roles = ["main", *(f"rival {number}" for number in range(1, case.processes))]
        workers = [self.team.worker(self.interface, role) for role in roles]
        began = time.monotonic()
        for worker in workers:
            worker.send(case.step, self.name, case.size, ms)
        # A worker reports its mean time, and finishes its last step after the deadline.
        steps = sum(ms * 1_000_000 // worker.receive() + 1 for worker in workers)
        return (time.monotonic() - began) * 1000 / steps

    def clean_up(self) -> None:
        for interface, role in list(self.team.workers):
            if role != "main":
                self.team.stop(interface, role)


def start_columns(
    stack: ExitStack, options: argparse.Namespace, flush_ms: float
) -> list[Column]:
    data, programs, peers = options.data, options.programs, options.peers
    peer_clusters = {
        "etcd": slow.SlowEtcd,
        "zookeeper": slow.SlowZooKeeper,
        "valkey": slow.SlowValkey,
    }
    clusters: dict[str, Cluster] = {
        name: stack.enter_context(cluster(data, peers, flush_ms))
        for name, cluster in peer_clusters.items()
        if name in options.interfaces
    }
    clusters["postgresql"] = stack.enter_context(slow.DistantPostgreSQL(data))

    columns = []
    for has_tls in (False,) if options.no_tls else (False, True):
        ours = stack.enter_context(slow.SlowPlumeria(data, programs, has_tls, flush_ms))
        team = Team(stack, programs, peers, clusters | {"plumeria": ours})
        interfaces = [i for i in options.interfaces if i in OURS or not has_tls]
        columns += [Column(team, interface, has_tls) for interface in interfaces]
    return columns


def settings(case: Case, has_slower_flush: bool, rounds: int) -> Iterator[str]:
    """What is slowed down in each round of a case."""
    if has_slower_flush:
        yield FLUSH
        return
    # The fence inspects only a process's first critical sections, so count this first.
    if case.step == "fence":
        yield slow.DATABASE
    yield from [BASE] * rounds
    yield from (slow.CLIENT, slow.MEMBER)


def measure(
    options: argparse.Namespace, links: slow.Links, slower_flush: bool, results: Results
) -> None:
    """The flush time is a member setting, so each value needs its own clusters."""
    usual = dict.fromkeys(slow.LINKS, float(ROUND_TRIP_MS))
    links.set_round_trips(usual)
    with ExitStack() as stack:
        columns = start_columns(stack, options, FLUSH_MS + ADDED_MS * slower_flush)
        links.set_round_trips(dict.fromkeys(slow.LINKS, 0))
        for column in columns:
            column.warm_up()

        for key in options.cases:
            case = CASES[key]
            row = [column for column in columns if column.interface in case.interfaces]
            links.set_round_trips(usual)
            for column in row:
                column.prepare(case)

            times = defaultdict(list)
            for slower in settings(case, slower_flush, options.rounds):
                links.set_round_trips(usual | {slower: ROUND_TRIP_MS + ADDED_MS})
                for column in row:
                    ms = column.time_ms(case, ROUND_MS if slower == BASE else COUNT_MS)
                    times[column.interface, column.has_tls, slower].append(ms)
            for (interface, has_tls, slower), each in times.items():
                cell = results.setdefault(key, {}).setdefault((interface, has_tls), {})
                cell[slower] = statistics.median(each)

            for column in row:
                column.clean_up()
            print(f"measured: {case.title}", file=sys.stderr)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument

    def path(text: str) -> Path:
        return Path(text).resolve()

    add("programs", type=path, help="directory from `bench/run build`")
    add("--peers", type=path, required=True, help="directory from fetch-peers")
    add("--data", type=path, default="/var/tmp", help="directory on a disk")
    add("--rounds", type=int, default=ROUNDS, help="default: %(default)s")
    add("--no-tls", action="store_true", help="measure only without TLS")
    choices = {"cases": list(CASES), "interfaces": list(INTERFACES)}
    options = parse_with_choices(parser, choices)
    options.is_complete = options.rounds >= ROUNDS and not options.no_tls
    options.is_complete &= all(getattr(options, f) == k for f, k in choices.items())
    return options


def main() -> None:
    options = parse_options()
    results: Results = {}
    with ExitStack() as stack:
        links = slow.Links(stack)
        links.set_round_trips(dict.fromkeys(slow.LINKS, ROUND_TRIP_MS))
        round_trip_ms = slow.measured_round_trip_ms()
        flush_ms = slow.measured_flush_ms(options.data, FLUSH_MS)
        about = machine.describe(
            options.programs,
            f"With the simulated delays, a round trip takes {round_trip_ms:.1f} ms, "
            f"and a flush {flush_ms:.1f} ms.",
        )
        print(about)
        for slower_flush in (False, True):
            measure(options, links, slower_flush, results)

    print(report.printed(results, ADDED_MS))
    if options.is_complete and "release build" in about:
        report.publish(results, ADDED_MS, about)


if __name__ == "__main__":
    main()
