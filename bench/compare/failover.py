"""Measures lost locks, dials and delays while members or the network fail.

Each directory has lock-server, lockctl and a crowd-LIBRARY for each library, and the
directories take turns. bench/README.md describes the cases.
"""

import argparse
import multiprocessing
import os
import signal
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

from busy_host import can_set_quotas
from failover_cases import CASES, Plan, Result, Run
from overload_report import summary
from pauses import progress
from report import markdown

LIGHT_CASES = [name for name, case in CASES.items() if not case.is_heavy]
# Each run gets its own process, because it needs its own namespaces.
PROCESSES = multiprocessing.get_context("fork")
# Limits how many runs start clients at once. After that, they need little CPU.
STARTING = PROCESSES.Semaphore(2)
# Heading, value and decimal places.
COLUMNS: list[tuple[str, Callable[[Result], float], int]] = [
    ("arrival, s", lambda it: it.arrival_s, 0),
    ("dials before", lambda it: it.early_dials, 1),
    ("dials in 12 s", lambda it: it.dials, 2),
    ("handshakes in 12 s", lambda it: it.handshakes, 2),
    ("new request, s", lambda it: it.delay_s, 2),
    ("later dials per minute", lambda it: it.steady_dials_per_minute, 1),
]


class Options(argparse.Namespace):
    folders: list[Path]
    cases: str
    libraries: str | None
    rounds: int
    clients: int | None
    quota: float
    down: float
    parallel: int

    def libraries_of(self, case: str) -> list[str]:
        # The other libraries need at least one thread for each client.
        default = "go" if CASES[case].is_heavy else "go,rust,java"
        return (self.libraries or default).split(",")


def plans(names: list[str], options: Options) -> Iterator[Plan]:
    """Round by round, so that the cases with many clients do not all overlap."""
    for name in names * options.rounds:
        case, libraries = CASES[name], options.libraries_of(name)
        is_shared = not (case.has_quota or case.is_heavy)
        clients, quota = options.clients or case.clients, options.quota / 100
        for group in [libraries] if is_shared else [[it] for it in libraries]:
            for programs in options.folders:
                yield Plan(name, programs, group, clients, quota, options.down)


def measure(plan: Plan) -> list[Result]:
    """Returns no results if the run fails, so that the other runs can continue."""
    try:
        with ExitStack() as stack:
            with STARTING:
                run = Run(stack, plan)
            results = []
            for result in run.measure():
                values = (f"{name} {value(result):.{n}f}" for name, value, n in COLUMNS)
                text = f"{result.lost} of {result.clients} lost; {'; '.join(values)}"
                progress(result.row, f"{result.library}, {result.build}", text)
                results.append(result)
            return results
    except Exception:
        progress(plan.case, plan.programs.name, f"FAILED\n{traceback.format_exc()}")
        return []


def run_in_processes(batch: list[Plan], parallel: int) -> list[list[Result]]:
    with PROCESSES.Pool(parallel, maxtasksperchild=1) as pool:
        results = pool.map(measure, batch, chunksize=1)
        # Exiting the context would interrupt the idle processes.
        pool.close()
        pool.join()
    return results


def table(results: list[Result]) -> str:
    """The lost locks of each run, and the median and range of the other values."""
    groups: dict[str, list[Result]] = {}
    for it in results:
        name = f"{it.row}, {it.clients} in {it.library}, {it.build}"
        groups.setdefault(name, []).append(it)
    rows = []
    for name, runs in sorted(groups.items()):
        cells = [summary(list(map(value, runs)), n) for _, value, n in COLUMNS]
        rows.append([name, ", ".join(str(it.lost) for it in runs), *cells])
    return markdown(["case", "locks lost", *(name for name, _, _ in COLUMNS)], rows)


def parse_options() -> Options:
    parser = argparse.ArgumentParser(prog="bench/run failover", description=__doc__)
    add = parser.add_argument
    add("folders", metavar="DIR", type=lambda it: Path(it).absolute(), nargs="+")
    add("--cases", default=",".join(LIGHT_CASES), help=f"some of {', '.join(CASES)}")
    add("--libraries", help="go,rust,java by default, and go in the cases crowd*")
    add("--rounds", type=int, default=5)
    add("--clients", type=int, help="in each library; the default depends on the case")
    add("--quota", type=float, default=2, help="of a member, in percent of a core")
    add("--down", type=float, default=600, help="seconds of 'down' and 'tunnel'")
    add("--parallel", type=int, default=40, help="most runs at a time, except crowd*")
    options = parser.parse_args(namespace=Options())
    for name in ("rounds", "clients", "quota", "down", "parallel"):
        if (value := getattr(options, name)) is not None and value <= 0:
            parser.error(f"--{name} must be positive")
    for case in options.cases.split(","):
        if case not in CASES:
            parser.error(f"there is no case '{case}'")
        crowds = [f"crowd-{library}" for library in options.libraries_of(case)]
        for name in ["lock-server", "lockctl", *crowds]:
            for path in (directory / name for directory in options.folders):
                if not path.exists():
                    parser.error(f"{path} is missing: see bench/README.md")
    if os.geteuid() != 0:
        parser.error("this benchmark needs root, for its namespaces and cgroups")
    return options


def main() -> int:
    options = parse_options()
    # The cgroups must also be removed after SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    names = options.cases.split(",")
    if not can_set_quotas() and any(CASES[it].has_quota for it in names):
        print("The quota cases are skipped: they need a CPU cgroup of version 1.")
        names = [it for it in names if not CASES[it].has_quota]
    # The long runs start first, and wait while the others take turns.
    all_plans = list(plans(names, options))
    all_plans.sort(key=lambda it: not CASES[it.case].is_long)
    light = [plan for plan in all_plans if not CASES[plan.case].is_heavy]
    heavy = [plan for plan in all_plans if CASES[plan.case].is_heavy]
    runs = run_in_processes(light, options.parallel)
    runs += run_in_processes(heavy, 1)
    print(table([result for run in runs for result in run]))
    if failed := runs.count([]):
        print(f"{failed} of {len(runs)} runs failed, and are missing from the table.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
