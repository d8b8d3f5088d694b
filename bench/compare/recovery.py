"""The recovery experiment: how long a killed backup takes to get back in sync.

Run it with `bench/run recovery`, which gives it its own network namespace. None of the
systems uses TLS. The probes use IPv6, so the IPv4 byte counts exclude them. A complete
run with a release build writes its results to docs/reference/performance.md.
"""

import argparse
import base64
import json
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import machine
import report
import slow_disk
from clusters import MEMBERS, VARIABLES, Command, Etcd, Plumeria, addresses
from recovery_report import DEFAULT_MODE, IN_MEMORY, Result, plot, table
from workers import Load, Workers

# The name of each column, with its mode. On a disk, full-ss runs the same code as nvm.
MODES = {
    IN_MEMORY: "nvm",
    DEFAULT_MODE: "nvm",
    "ring": "ring",
    "epoch-ss": "epoch-ss",
}
SIZES = [10_000, 100_000, 1_000_000]
ROUNDS = 3
DOCS = Path(__file__).resolve().parents[2] / "docs"
# Each task of the `hold` workload acquires this many locks per step.
HOLD_STEP, HOLD_TASKS = 250, 20
# The last tenth of the locks is acquired after the snapshot. The limit is about half of
# the longest interval between snapshots, with the default log size.
TAIL_SHARE, TAIL_MAX = 10, 100_000
# By default, etcd allows 128 operations per transaction.
ETCD_STEP = 125
# The number of lock acquisitions that the backup misses.
MISSED_USES = 200
RETURN_MAX_S = 300
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def http(address: str, path: str, body: object = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    with DIRECT.open(f"http://{address}{path}", data, timeout=60) as answer:
        return str(answer.read().decode())


def probes() -> list[str]:
    return [address.replace("127.0.0.1", "[::1]") for address in addresses(MEMBERS)]


class PlumeriaMembers(Plumeria):
    def __init__(self, data: Path, programs: Path, mode: str, memory: Path) -> None:
        super().__init__(data, programs)
        self.mode, self.memory, self.http = mode, memory / self.dir.name, probes()
        self.holders: Workers | None = None
        self.locks = 0

    def command(self, member: int) -> Command:
        flags = [f"--durability={self.mode}", "--allow-volatile", "--log-format=json"]
        flags += [f"--metrics-listen={self.http[member]}"]
        if self.mode == "ring":
            flags += [f"--memory-dir={self.memory}/{member}"]
        return ["env", "RUST_LOG=info", *super().command(member), *flags]

    def fill(self, locks: int, stack: ExitStack, programs: Path) -> None:
        """All members snapshot at the same point, so all modes replay the same ops."""
        self.hold(locks - min(locks // TAIL_SHARE, TAIL_MAX), stack, programs)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.take_snapshot, self.endpoints))
        self.hold(locks, stack, programs)

    def take_snapshot(self, member: str) -> None:
        command: Command = [self.programs / "lockctl", "--config=/dev/null"]
        command = [*command, f"--endpoints={member}", "snapshot", "save", "-"]
        done = subprocess.run(
            [*command, f"--member={member}"],
            env=VARIABLES,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        if done.returncode:
            raise RuntimeError(f"{member} has taken no snapshot: {done.stderr}")

    def hold(self, locks: int, stack: ExitStack, programs: Path) -> None:
        if self.holders is None:
            self.holders = Workers(
                stack, self, Load(programs / "rust", "hold", HOLD_TASKS)
            )
            self.locks = HOLD_STEP * HOLD_TASKS
        while self.locks < locks:
            self.holders.begin(0)
            self.holders.end()
            self.locks += HOLD_STEP * HOLD_TASKS

    def restart_host(self, member: int) -> None:
        """Mapped memory stands in for persistent memory, so it is kept."""
        machine.evict_from_page_cache(self.dir / str(member))
        if self.mode == "ring":
            shutil.rmtree(self.memory / str(member))

    def skipped_bytes(self, member: int) -> int:
        log = (self.dir / f"{member}.log").read_text()
        return sum(map(int, re.findall(r'"skipped_bytes":(\d+)', log)))


class EtcdMembers(Etcd):
    """A held lock is a key with a lease."""

    def __init__(self, data: Path, peers: Path) -> None:
        super().__init__(data, peers)
        self.http, self.locks = probes(), 0

    def command(self, member: int) -> Command:
        probe = f"--listen-metrics-urls=http://{self.http[member]}"
        return [*super().command(member), probe]

    def restart_host(self, member: int) -> None:
        machine.evict_from_page_cache(self.dir / str(member))

    def fill(self, locks: int, stack: ExitStack, programs: Path) -> None:
        primary = self.endpoints[self.primary]
        lease = json.loads(http(primary, "/v3/lease/grant", {"TTL": 86_400}))["ID"]

        def put(first: int) -> None:
            names = (b"bench/held/%d" % n for n in range(first, first + ETCD_STEP))
            keys = (base64.b64encode(name).decode() for name in names)
            puts = [{"request_put": {"key": key, "lease": lease}} for key in keys]
            http(primary, "/v3/kv/txn", {"success": puts})

        with ThreadPoolExecutor(HOLD_TASKS) as pool:
            list(pool.map(put, range(self.locks, locks, ETCD_STEP)))
        self.locks = locks

    def skipped_bytes(self, member: int) -> None:
        return None


Members = PlumeriaMembers | EtcdMembers


def limit_link(is_slow: bool) -> None:
    """The limit is shared by all traffic in the namespace."""
    script = "tc qdisc del dev lo root 2> /dev/null || true"
    if is_slow:
        script += """
            tc qdisc add dev lo root handle 1: htb default 1
            tc class add dev lo parent 1: classid 1:1 htb rate 1gbit \
                burst 1m cburst 1m quantum 65536"""
    subprocess.run(["sh", "-ec", script], check=True)


def sent_bytes() -> int:
    lines = Path("/proc/net/netstat").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("IpExt:"))
    return int(values[names.index("InOctets")])


def wait_until_ready(cluster: Members, member: int) -> None:
    end = time.monotonic() + RETURN_MAX_S
    while time.monotonic() < end and cluster.members[member].poll() is None:
        with suppress(OSError):
            http(cluster.http[member], "/readyz")
            return
        time.sleep(0.005)
    log = (cluster.dir / f"{member}.log").read_text()[-2000:]
    raise RuntimeError(f"a member of {cluster.system} is not ready:\n{log}")


def restart(
    cluster: Members, client: Workers, is_cold: bool
) -> tuple[float, int, int | None]:
    """Returns the time and traffic until the backup is ready, and skipped bytes."""
    for member in range(MEMBERS):
        wait_until_ready(cluster, member)
    cluster.wait()
    victim = (cluster.primary + 1) % MEMBERS
    cluster.members[victim].kill()
    cluster.members[victim].wait()
    for _ in range(MISSED_USES):
        client.begin(0)
        client.end()
    if is_cold:
        cluster.restart_host(victim)
    began, before = time.monotonic(), sent_bytes()
    cluster.members[victim] = cluster.start(victim)
    wait_until_ready(cluster, victim)
    seconds, sent = time.monotonic() - began, sent_bytes() - before
    return seconds, sent, cluster.skipped_bytes(victim)


def compare(
    cluster: PlumeriaMembers, client: Workers, former: Path, rounds: int
) -> None:
    """Two versions take turns restarting on the same store."""
    times: dict[Path, list[float]] = {former: [], cluster.programs: []}
    for cluster.programs in [*times] * rounds:
        times[cluster.programs].append(restart(cluster, client, False)[0])
    theirs, ours = map(statistics.median, times.values())
    print(f"{cluster.locks} locks: {ours:.3f} s, the former version {theirs:.3f} s")


def measure(
    name: str,
    make: Callable[[], Members],
    programs: Path,
    sizes: list[int],
    rounds: int,
    former: Path | None,
    has_slow_disks: bool,
) -> Iterator[Result]:
    def start(stack: ExitStack) -> Members:
        cluster = make()
        for member in range(MEMBERS if has_slow_disks else 0):
            disk = stack.enter_context(slow_disk.mounted(programs))
            (cluster.dir / str(member)).symlink_to(disk)
        stack.enter_context(cluster)
        return cluster

    with ExitStack() as stack:
        cluster = start(stack)
        one, many = (
            Workers(stack, cluster, Load(programs / "go", "new", tasks))
            for tasks in (1, 64)
        )
        single, rate = (
            statistics.median(workers.measure(1)["rate"] for _ in range(rounds))
            for workers in (one, many)
        )
    # In the first cluster, those acquisitions would count as part of the state.
    with ExitStack() as stack:
        cluster = start(stack)
        one = Workers(stack, cluster, Load(programs / "go", "new"))
        for locks in sizes:
            limit_link(False)
            cluster.fill(locks, stack, programs)
            if former and isinstance(cluster, PlumeriaMembers):
                compare(cluster, one, former, rounds)
            limit_link(True)
            for is_cold in (False, True):
                runs = sorted(restart(cluster, one, is_cold) for _ in range(rounds))
                median = runs[rounds // 2]
                yield Result(name, locks, is_cold, *median, 1 / single, rate)
        limit_link(False)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run recovery", allow_abbrev=False)
    parser.add_argument("--target", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument(
        "--locks",
        type=int,
        nargs="+",
        default=SIZES,
        help=f"sizes of the state, in multiples of {HOLD_STEP * HOLD_TASKS}",
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument(
        "--former",
        type=Path,
        help="directory with an earlier lock-server and lockctl, whose time is printed",
    )
    parser.add_argument(
        "--slow-disk",
        action="store_true",
        help="give each member a disk with 125 MB/s and flushes of 5 ms; needs root",
    )
    arguments = parser.parse_args()
    if any(locks <= 0 or locks % (HOLD_STEP * HOLD_TASKS) for locks in arguments.locks):
        parser.error(f"--locks takes multiples of {HOLD_STEP * HOLD_TASKS}")
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    out, peers = arguments.target / "bench", arguments.target / "peers"
    programs, results = out / "programs", []
    if not (programs / "build").exists():
        sys.exit(f"{programs} is incomplete: run `bench/run build`")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    etcd = machine.version(machine.printed(peers / "etcd37/etcd", "--version"))
    disk = slow_disk.describe(programs) if arguments.slow_disk else None
    about = f"{machine.describe(programs, disk)} Peer: etcd {etcd}."
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        memory = Path(directory)
        clusters: dict[str, Callable[[], Members]] = {
            name: partial(
                PlumeriaMembers,
                memory if name == IN_MEMORY else out,
                programs,
                mode,
                memory,
            )
            for name, mode in MODES.items()
        }
        clusters["etcd"] = partial(EtcdMembers, out, peers)
        sizes = sorted(arguments.locks)
        for name, make in clusters.items():
            former = arguments.former if name == DEFAULT_MODE else None
            rounds = arguments.rounds
            is_slow = arguments.slow_disk and name != IN_MEMORY
            for result in measure(name, make, programs, sizes, rounds, former, is_slow):
                print(result, flush=True)
                results.append(result)
    text = f"{about}\n\n{table(results, arguments.slow_disk)}"
    print(f"\n{text}")
    picture = out / "recovery.svg"
    if sizes == SIZES and arguments.rounds >= ROUNDS and "release build" in about:
        page = DOCS / "reference/performance.md"
        marker = "slow recovery" if arguments.slow_disk else "recovery"
        page.write_text(report.filled(page, {marker: text}))
        if arguments.slow_disk:
            picture = DOCS / "pictures/recovery.svg"
    picture.write_text(plot(results))
    print(f"The plots are in {picture}.")


if __name__ == "__main__":
    main()
