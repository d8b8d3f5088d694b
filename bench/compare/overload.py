"""Measures admissions, lost locks and dials when members or clients lack CPU time.

Each directory has lock-server, lockctl and holders-go. All use TLS and leases of 15 s.
bench/README.md describes the cases.
"""

import argparse
import signal
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import overload_report
from busy_host import can_set_quotas, cpu_quota
from holders import Holders, SecureCluster, SecureEtcd, SecurePlumeria
from overload_report import Load
from pauses import SETTLE_S, plumeria_clusters, progress
from report import markdown
from workers import TIMEOUT_S

# Multiples of the arrival rate that the cluster can sustain.
MULTIPLES = "1,2,4,10"
HOLDERS = 50
# Concurrent clients while the capacity is measured. They keep the members busy.
VISITORS = 24
# In a younger view, leases get extra time while handshakes are waiting.
OLD_VIEW_S = 125
# Parameters of the 'process' case.
PROCESS_CLIENTS, PROCESS_RATE, PROCESS_LIMIT_S = 600, 25, 90


class Options(argparse.Namespace):
    folders: list[Path]
    case: str
    seconds: float
    rounds: int
    multiples: str
    view_age: float
    quota: float
    client_quota: float
    peers: Path
    no_etcd: bool


def accepted() -> int:
    """The number of TCP connections accepted in this network namespace."""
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
            """Returns the response to the command, and the number of lost locks."""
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


def compare_arrivals(options: Options) -> None:
    """The quotas isolate the systems from each other, so they run side by side."""
    clusters: list[SecureCluster] = list(plumeria_clusters(options.folders))
    if not options.no_etcd:
        data = Path(tempfile.gettempdir())
        clusters.append(SecureEtcd(data, options.peers, options.folders[0].resolve()))
    with ThreadPoolExecutor(len(clusters)) as pool:
        runs = {it.name: pool.submit(arrivals, it, options) for it in clusters}
    results = {name: run.result() for name, run in runs.items()}
    print(overload_report.table(results))


def compare_process(options: Options) -> None:
    """Only one cluster runs at a time, so all accepted connections are its own."""
    rows = []
    for _ in range(options.rounds):
        for cluster in plumeria_clusters(options.folders):
            with ExitStack() as stack:
                stack.enter_context(cluster)
                result = process(stack, cluster, options)
            progress("process", cluster.name, result)
            rows.append([cluster.name, result])
    print(markdown(["directory", "result"], sorted(rows)))


def parse_options() -> Options:
    parser = argparse.ArgumentParser(prog="bench/run overload", description=__doc__)
    add = parser.add_argument
    add("folders", metavar="DIR", type=Path, nargs="+")
    add("--case", choices=("arrivals", "process"), default="arrivals")
    add("--rounds", type=int, default=1)
    add("--seconds", type=float, default=60, help="duration of each rate of arrivals")
    add("--multiples", default=MULTIPLES, help="rates, relative to the capacity")
    add("--view-age", type=float, default=OLD_VIEW_S, help="seconds before these rates")
    add("--quota", type=float, default=5, help="of each member, in percent of a core")
    add("--client-quota", type=float, default=10, help="for the case 'process'")
    add("--peers", type=Path, default="target/peers", help="directory with etcd37")
    add("--no-etcd", action="store_true", help="measures only the directories")
    options = parser.parse_args(namespace=Options())
    if min(options.seconds, options.rounds, options.quota, options.client_quota) <= 0:
        parser.error("--seconds, --rounds and the quotas must be positive")
    if not all(it.isdigit() and int(it) for it in options.multiples.split(",")):
        parser.error("--multiples takes positive whole numbers, such as 1,10")
    needed = ["lock-server", "lockctl", "holders-go"]
    for path in (directory / name for directory in options.folders for name in needed):
        if not path.exists():
            parser.error(f"{path} is missing: see bench/README.md")
    has_etcd = options.no_etcd or (options.peers / "etcd37").exists()
    if options.case == "arrivals" and not has_etcd:
        parser.error("etcd is missing: run bench/scripts/fetch-peers, or --no-etcd")
    if not can_set_quotas():
        parser.error("this benchmark needs write access to a CPU cgroup of version 1")
    return options


def main() -> None:
    options = parse_options()
    # The cgroups and the data must also be removed after SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.case == "arrivals":
        compare_arrivals(options)
    else:
        compare_process(options)


if __name__ == "__main__":
    main()
