"""Measures admissions, lost locks and dials when members or clients lack CPU time.

Each directory has lock-server, lockctl and holders-go, and for 'dials' also the
conformance suite's drivers in `drivers`. All use TLS and leases of 15 s.
bench/README.md describes the cases.
"""

import argparse
import math
import os
import signal
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import overload_report
from busy_host import Process, cpu_quota, own_cpu_cgroup
from clusters import Command
from crowd import CLIENTS_EACH, SPACING_US, spawn
from hangs import acquire, answered
from holders import Holders, SecureCluster, SecureEtcd, SecurePlumeria
from overload_report import Load
from pauses import GRACE_S, SETTLE_S, our_clusters, primary_first, progress
from report import markdown
from workers import TIMEOUT_S

# Multiples of the rate of arrivals that the cluster can sustain.
MULTIPLES = "1,2,4,10"
HOLDERS = 50
# Clients at a time while the capacity is measured. They keep the members busy.
VISITORS = 24
# A younger view gives leases extra time while handshakes wait.
OLD_VIEW_S = 125
# The case 'dials': the primary's pauses, and one pause of all members.
PAUSES, PAUSE_S, GAP_S, LONG_PAUSE_S = 14, 0.7, 1.5, 6
FIRST_PAUSES = 4
DRIVERS = 6
# The case 'process'.
PROCESS_CLIENTS, PROCESS_RATE, PROCESS_LIMIT_S = 600, 25, 90
CROWD_LIMIT_S = 300
LEASE_S = 15


class Options(argparse.Namespace):
    folders: list[Path]
    case: str
    seconds: float
    rounds: int
    multiples: str
    view_age: float
    quota: float
    client_quota: float
    clients: int
    libraries: str
    peers: Path
    no_etcd: bool
    chart: Path | None


def accepted() -> int:
    """The TCP connections that were accepted in this network namespace."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("PassiveOpens")])


def arrivals(cluster: SecureCluster, options: Options) -> list[Load]:
    """Short-lived clients arrive at members that have a CPU quota."""
    share, seconds = options.quota / 100, options.seconds
    loads = []
    with cluster:
        began = time.monotonic()

        def disturb(order: str) -> tuple[float, int]:
            """Returns the answer to the order, and the locks that were lost."""
            with ExitStack() as stack:
                name = f"held-{time.monotonic_ns()}"
                holders = Holders(stack, cluster, name, HOLDERS)
                visitors = Holders(stack, cluster, f"{name}-visitors")
                time.sleep(SETTLE_S)
                with cpu_quota(cluster.members, share):
                    visitors.send(order)
                    admitted = visitors.answer(seconds + TIMEOUT_S)
                cluster.wait()
                return admitted, holders.lost()

        capacity, _ = disturb(f"sustain {VISITORS} {seconds}")
        progress("arrivals", cluster.name, f"sustains {capacity:.1f} clients/s")
        if not capacity:
            raise RuntimeError(f"{cluster.name} admits no client; raise --quota")
        time.sleep(max(0, began + options.view_age - time.monotonic()))
        for _ in range(options.rounds):
            for multiple in map(int, options.multiples.split(",")):
                view = cluster.view()
                admitted, lost = disturb(f"arrive {multiple * capacity} {seconds}")
                views = cluster.view() - view
                loads.append(Load(multiple, capacity, admitted, lost, HOLDERS, views))
                progress("arrivals", cluster.name, str(loads[-1]))
    return loads


def pause(processes: list[Process], seconds: float) -> None:
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    for process in processes:
        process.send_signal(signal.SIGCONT)


def dials(stack: ExitStack, cluster: SecurePlumeria, library: str) -> str:
    """Each client holds one lock and caches another, so it notices each pause."""

    def pause_primary(times: int) -> None:
        for _ in range(times):
            pause(primary_first(cluster)[:1], PAUSE_S)
            time.sleep(GAP_S)

    # The first pauses cause failovers, until the members have raised their timeout.
    pause_primary(FIRST_PAUSES)
    cluster.wait()
    endpoints = ",".join(cluster.for_clients(fails=False))
    driver_path = cluster.programs / "drivers" / library
    drivers = []
    for key in range(DRIVERS):
        # The members also dial each other after a pause, so strace does the counting.
        command: Command = [
            *("strace", "-f", "--seccomp-bpf", "--trace=connect", "--signal=none"),
            *("-o", cluster.dir / f"{key}.trace", driver_path, endpoints),
            *("bench", "15000", "cache=true"),
        ]
        drivers.append(driver := spawn(stack, command, cluster.variables("worker")))
        acquire(driver, key, "held")
        answered(driver)
        print("use", DRIVERS, f"cached-{key} 1 blind", file=driver.stdin)
        answered(driver, "used")

    def connects() -> int:
        traces = cluster.dir.glob("*.trace")
        return sum(it.read_text().count("sa_family=AF_INET") for it in traces)

    time.sleep(SETTLE_S)
    view, before = cluster.view(), connects()
    pause_primary(PAUSES)
    pause(cluster.members, LONG_PAUSE_S)
    time.sleep(SETTLE_S)
    each = (connects() - before) / DRIVERS
    for key, driver in enumerate(drivers):
        print("confirm", key, file=driver.stdin)
        answered(driver, "confirmed")
        # The driver closes its client, and strace exits with it.
        driver.communicate(timeout=TIMEOUT_S)
    return f"{each:.2f} dials per client, {cluster.view() - view} views"


def process(stack: ExitStack, cluster: SecurePlumeria, options: Options) -> str:
    """Holders arrive in one process that has a CPU quota."""
    holders = Holders(stack, cluster, "first")
    with cpu_quota([holders.process], options.client_quota / 100):
        before, began = accepted(), time.monotonic()
        holders.send(f"gather {PROCESS_RATE} {PROCESS_CLIENTS} {PROCESS_LIMIT_S}")
        admitted = int(holders.answer(PROCESS_LIMIT_S + TIMEOUT_S))
        took, count = time.monotonic() - began, accepted() - before
        time.sleep(SETTLE_S)
    return (
        f"{admitted} of {PROCESS_CLIENTS} admitted after {took:.0f} s, "
        f"{count / PROCESS_CLIENTS:.2f} dials per client, {holders.lost()} lost"
    )


def crowd(stack: ExitStack, cluster: SecurePlumeria, options: Options) -> str:
    """Holders with a grace period arrive and keep trying. Then the primary dies."""
    count = math.ceil(options.clients / CLIENTS_EACH)
    groups = [Holders(stack, cluster, f"first-{i}", 1, GRACE_S) for i in range(count)]
    rate, each = 1e6 / SPACING_US / count, options.clients // count
    before, began = accepted(), time.monotonic()
    for group in groups:
        group.send(f"gather {rate} {each} {CROWD_LIMIT_S}")
    admitted = int(sum(it.answer(CROWD_LIMIT_S + TIMEOUT_S) for it in groups))
    arrival = f"{admitted} admitted after {time.monotonic() - began:.0f} s"
    progress("crowd", cluster.name, arrival)

    primary, *backups = primary_first(cluster)
    used_us = [cluster.cpu_us()[cluster.members.index(it)] for it in backups]
    began = time.monotonic()
    primary.kill()
    # After a lease, each lock is renewed or suspended, and 'lost' waits for the latter.
    time.sleep(LEASE_S)
    for group in groups:
        group.send("lost")
    lost = int(sum(it.answer(CROWD_LIMIT_S) for it in groups))
    took, now_us = time.monotonic() - began, cluster.cpu_us()
    cpu_us = max(
        now_us[cluster.members.index(it)] - used
        for it, used in zip(backups, used_us, strict=True)
    )
    return (
        f"{arrival}; {took:.0f} s after the kill, {lost} lost and the new primary has "
        f"used {cpu_us / 1e6:.1f} s of CPU time; "
        f"{(accepted() - before) / options.clients:.2f} dials per client in all"
    )


def compare_arrivals(options: Options) -> None:
    """The quotas keep the systems apart, so they run side by side."""
    clusters: list[SecureCluster] = list(our_clusters(options.folders))
    if not options.no_etcd:
        data = Path(tempfile.gettempdir())
        clusters.append(SecureEtcd(data, options.peers, options.folders[0].resolve()))
    with ThreadPoolExecutor(len(clusters)) as pool:
        runs = {it.name: pool.submit(arrivals, it, options) for it in clusters}
    results = {name: run.result() for name, run in runs.items()}
    print(overload_report.table(results))
    if options.chart:
        options.chart.write_text(overload_report.chart(results))


Measure = Callable[[ExitStack, SecurePlumeria], str]


def take_turns(cases: dict[str, Measure], options: Options) -> None:
    """Only one cluster runs at a time, so all accepted connections are its own."""
    rows = []
    for _ in range(options.rounds):
        for name, measure in cases.items():
            for cluster in our_clusters(options.folders):
                with ExitStack() as stack:
                    stack.enter_context(cluster)
                    result = measure(stack, cluster)
                progress(name, cluster.name, result)
                rows.append([f"{name}, {cluster.name}", result])
    print(markdown(["case", "result"], sorted(rows)))


def parse_options() -> Options:
    parser = argparse.ArgumentParser(prog="bench/run overload", description=__doc__)
    add = parser.add_argument
    add("folders", metavar="DIR", type=Path, nargs="+")
    add("--case", choices=("arrivals", "dials", "process", "crowd"), default="arrivals")
    add("--rounds", type=int, default=1)
    add("--seconds", type=float, default=60, help="duration of each rate of arrivals")
    add("--multiples", default=MULTIPLES, help="rates, relative to the capacity")
    add("--view-age", type=float, default=OLD_VIEW_S, help="seconds before these rates")
    add("--quota", type=float, default=5, help="of each member, in percent of a core")
    add("--client-quota", type=float, default=10, help="for the case 'process'")
    add("--clients", type=int, default=15_000, help="for the case 'crowd'")
    add("--libraries", default="go,rust,java", help="for the case 'dials'")
    add("--peers", type=Path, default="target/peers", help="directory with etcd37")
    add("--no-etcd", action="store_true", help="measures only the directories")
    add("--chart", type=Path, help="draws the arrivals into this SVG file")
    options = parser.parse_args(namespace=Options())
    if min(options.seconds, options.rounds, options.quota, options.client_quota) <= 0:
        parser.error("--seconds, --rounds and the quotas must be positive")
    if not all(it.isdigit() and int(it) for it in options.multiples.split(",")):
        parser.error("--multiples takes positive whole numbers, such as 1,10")
    needed = ["lock-server", "lockctl", "holders-go"]
    if options.case == "dials":
        needed[2:] = [f"drivers/{it}" for it in options.libraries.split(",")]
    for path in (directory / name for directory in options.folders for name in needed):
        if not path.exists():
            parser.error(f"{path} is missing: see bench/README.md")
    has_etcd = options.no_etcd or (options.peers / "etcd37").exists()
    if options.case == "arrivals" and not has_etcd:
        parser.error("etcd is missing: run bench/scripts/fetch-peers, or --no-etcd")
    cgroup = own_cpu_cgroup()
    has_quotas = cgroup and os.access(cgroup, os.W_OK)
    if options.case in ("arrivals", "process") and not has_quotas:
        parser.error("this case needs write access to a CPU cgroup of version 1")
    return options


def main() -> None:
    options = parse_options()
    # The cgroups and the data must also be removed after SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.case == "arrivals":
        compare_arrivals(options)
    elif options.case == "dials":
        libraries = options.libraries.split(",")
        take_turns({it: partial(dials, library=it) for it in libraries}, options)
    else:
        measure = process if options.case == "process" else crowd
        take_turns({options.case: partial(measure, options=options)}, options)


if __name__ == "__main__":
    main()
