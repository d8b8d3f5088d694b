"""Measures views, lost locks and failovers while members pause or lack CPU time.

Each directory has lock-server, lockctl and holders-go, and takes turns with etcd.
All use TLS and leases of 15 s. bench/README.md describes the cases.
"""

import argparse
import os
import random
import shutil
import signal
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from busy_host import Pauses, Process, can_set_quotas, cpu_quota
from clusters import MEMBERS
from hangs import HANG_MIN_S, RENEWAL_S
from holders import Holders, SecureCluster, SecureEtcd, SecurePlumeria
from report import markdown
from workers import TIMEOUT_S

SHORT_PAUSE_S = 0.4
LONG_PAUSE_S = 1.6
SINGLE_PAUSE_S = 1.5
HOLDERS = 100
# With fewer holders, the quota can be below the kernel's minimum.
QUOTA_HOLDERS = 250
GRACE_S = 3600
# Under a quota, the primary needs this multiple of the CPU time that it gets.
OVERLOAD = 1.5
# Duration of the CPU measurement. It covers whole renewal intervals of both systems.
IDLE_S = 15
# How long the pauses go on before a holder or the primary fails.
LEAD_S = 8
# Long enough for the clients of both systems to renew at least once.
SETTLE_S = 5


class Options(argparse.Namespace):
    folders: list[Path]
    cases: str
    seconds: float
    rounds: int
    rest: float
    holders: int | None
    quota: float | None
    seed: int
    peers: Path
    no_etcd: bool
    logs: Path | None


def primary_first(cluster: SecureCluster) -> list[Process]:
    """Orders the members so that each system's primary gets the same pauses."""
    cluster.wait()
    return cluster.members[cluster.primary :] + cluster.members[: cluster.primary]


def election_timeout(cluster: SecureCluster) -> str:
    """A suffix for a result. It is empty if the members have no such metric."""
    if isinstance(cluster, SecurePlumeria) and (
        seconds := cluster.election_timeout_s()
    ):
        return f", election timeout {seconds:.2f} s"
    return ""


def idle_share(cluster: SecureCluster, options: Options) -> float:
    """Share of a core that the primary needs for the renewals."""
    cluster.wait()
    time.sleep(RENEWAL_S)
    seconds, before = min(IDLE_S, options.seconds), cluster.cpu_us()[cluster.primary]
    time.sleep(seconds)
    return (cluster.cpu_us()[cluster.primary] - before) / seconds / 1e6


def under_pauses(
    stack: ExitStack, cluster: SecureCluster, options: Options, pause_s: float
) -> str:
    """All members pause repeatedly, and meanwhile one additional holder dies."""
    count = options.holders or HOLDERS
    dead, waiter = Holders(stack, cluster, "dead"), Holders(stack, cluster, "waiter")
    holders = Holders(stack, cluster, "held", count)
    time.sleep(SETTLE_S)
    first_view, lead_s = cluster.view(), min(LEAD_S, options.seconds)
    with Pauses(primary_first(cluster), pause_s, options.seed):
        time.sleep(lead_s)
        dead.process.kill()
        waiter.send(f"acquire {dead.first_lock}")
        time.sleep(options.seconds - lead_s)
        late = "" if waiter.answers_within(0) else " (after the pauses)"
    time.sleep(SETTLE_S)
    return (
        f"{cluster.view() - first_view} views, {holders.lost()} of {count} lost, "
        f"dead holder's lock after {waiter.answer():.1f} s{late}"
        f"{election_timeout(cluster)}"
    )


def under_quota(
    stack: ExitStack, cluster: SecureCluster, options: Options, grace_s: int
) -> str:
    """Each member gets less CPU time than the primary needs for the renewals."""
    count = options.holders or QUOTA_HOLDERS
    holders = Holders(stack, cluster, "held", count, grace_s)
    share, first_view = idle_share(cluster, options) / OVERLOAD, cluster.view()
    with cpu_quota(cluster.members, share):
        time.sleep(options.seconds)
    served_s = holders.acquire_new()
    time.sleep(SETTLE_S)
    return (
        f"{cluster.view() - first_view} views, {holders.lost()} of {count} lost, "
        f"serves after {served_s:.2f} s, quota {share:.2%}{election_timeout(cluster)}"
    )


def slow_reconnect_storm(
    stack: ExitStack, cluster: SecureCluster, options: Options
) -> str:
    """The primary dies, and the others get only as much CPU time as it used.

    With their grace period, holders lose a lock only if the cluster ends the session.
    """
    count = options.holders or QUOTA_HOLDERS
    holders = Holders(stack, cluster, "held", count, GRACE_S)
    share, first_view = idle_share(cluster, options), cluster.view()
    if options.quota:
        share = options.quota / 100
    primary, *backups = primary_first(cluster)
    with cpu_quota(backups, share):
        primary.kill()
        time.sleep(options.seconds)
        # Lifting the quota early would rescue holders that have not reconnected yet.
        holders.send("lost")
        have_returned = holders.answers_within(options.seconds)
    holders.answer()
    time.sleep(SETTLE_S)
    late = "" if have_returned else ", some returned only after the quota"
    return (
        f"{cluster.view() - first_view} views, {holders.lost()} of {count} ended{late}"
        f", quota {share:.2%}{election_timeout(cluster)}"
    )


@dataclass(frozen=True)
class Disturbance:
    """A case that runs once on each system, with one cluster at a time."""

    measure: Callable[[ExitStack, SecureCluster, Options], str]
    with_etcd: bool = False
    needs_cgroup: bool = False

    def run(self, case: str, options: Options) -> Iterator[tuple[str, str]]:
        """Yields the name and the result of each system."""
        if self.needs_cgroup and not can_set_quotas():
            yield "all", "skipped: needs write access to a CPU cgroup of version 1"
            return
        for cluster in self.clusters(options):
            with ExitStack() as stack:
                start(stack, cluster, case, options)
                yield cluster.name, self.measure(stack, cluster, options)

    def clusters(self, options: Options) -> Iterator[SecureCluster]:
        yield from plumeria_clusters(options.folders)
        if self.with_etcd and not options.no_etcd:
            data = Path(tempfile.gettempdir())
            yield SecureEtcd(data, options.peers, options.folders[0].resolve())


@dataclass(frozen=True)
class Failover:
    """A case in which the primary fails. The clusters take turns in each round."""

    how: signal.Signals
    # Length of the pauses before and during each failover, or 0 for a quiet cluster.
    pause_s: float = 0
    # Whether long pauses and a quiet period precede the first round.
    follows_pauses: bool = False
    # Whether one backup pauses once before the first round.
    follows_one_pause: bool = False

    def run(self, case: str, options: Options) -> Iterator[tuple[str, str]]:
        """Yields the name and the result of each system."""
        with ExitStack() as stack:
            clients: dict[SecurePlumeria, Holders] = {}
            for cluster in plumeria_clusters(options.folders):
                start(stack, cluster, case, options)
                Holders(stack, cluster, "held", options.holders or HOLDERS)
                clients[cluster] = Holders(stack, cluster, "measured")
            if self.follows_one_pause:
                for cluster in clients:
                    backup = primary_first(cluster)[1]
                    backup.send_signal(signal.SIGSTOP)
                    time.sleep(SINGLE_PAUSE_S)
                    backup.send_signal(signal.SIGCONT)
            if self.follows_pauses:
                for cluster in clients:
                    with Pauses(primary_first(cluster), LONG_PAUSE_S, options.seed):
                        time.sleep(2 * LEAD_S)
                    progress(
                        case, cluster.name, f"pauses end{election_timeout(cluster)}"
                    )
                time.sleep(options.rest)
            times: dict[SecurePlumeria, list[float]] = {it: [] for it in clients}
            for seed in range(options.seed, options.seed + options.rounds):
                for cluster, client in clients.items():
                    took = self.fail_primary(cluster, client, seed)
                    times[cluster].append(took)
                    progress(
                        case, cluster.name, f"{took:.3f} s{election_timeout(cluster)}"
                    )
        for cluster, own in times.items():
            median, worst = statistics.median(own), max(own)
            yield cluster.name, f"median {median:.3f} s, worst {worst:.3f} s"

    def fail_primary(
        self, cluster: SecurePlumeria, client: Holders, seed: int
    ) -> float:
        """Returns the seconds until a new request is granted. Restores the member."""
        # Let the holders reconnect, and randomize the failure's timing relative to the
        # renewals.
        settle_s = random.Random(seed).uniform(0.5, 1.5) * RENEWAL_S
        with ExitStack() as stack:
            if self.pause_s:
                pauses = Pauses(primary_first(cluster), self.pause_s, seed)
                stack.enter_context(pauses)
                time.sleep(LEAD_S + settle_s)
                primary = running_primary(cluster, client)
                pauses.end(cluster.members[primary])
            else:
                time.sleep(settle_s)
                primary = running_primary(cluster, client)
            process, began = cluster.members[primary], time.monotonic()
            process.send_signal(self.how)
            # The request must not reach the primary before the signal has taken effect.
            os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            client.acquire_new()
            took = time.monotonic() - began
        if self.how == signal.SIGKILL:
            process.wait()
            # The new process would overwrite the log.
            log = cluster.dir / f"{primary}.log"
            log.rename(log.with_stem(f"{primary}-killed-{seed}"))
            cluster.members[primary] = cluster.start(primary)
        else:
            time.sleep(max(0, HANG_MIN_S - took))
            process.send_signal(signal.SIGCONT)
        cluster.wait()
        return took


def running_primary(cluster: SecurePlumeria, client: Holders) -> int:
    """Waits until the client is connected to a primary that is not paused."""
    end = time.monotonic() + TIMEOUT_S
    while time.monotonic() < end:
        for member in range(MEMBERS):
            if cluster.serves_as_primary(member):
                # Just after a pause, a deposed primary still reports its old role.
                client.acquire_new()
                if cluster.serves_as_primary(member):
                    return member
        time.sleep(0.05)
    raise RuntimeError(f"{cluster.name} has had no primary for {TIMEOUT_S} s")


CASES: dict[str, Disturbance | Failover] = {
    "short": Disturbance(partial(under_pauses, pause_s=SHORT_PAUSE_S), with_etcd=True),
    "long": Disturbance(partial(under_pauses, pause_s=LONG_PAUSE_S), with_etcd=True),
    "quota": Disturbance(
        partial(under_quota, grace_s=0), with_etcd=True, needs_cgroup=True
    ),
    "quota-grace": Disturbance(
        partial(under_quota, grace_s=GRACE_S), needs_cgroup=True
    ),
    "return": Disturbance(slow_reconnect_storm, needs_cgroup=True),
    "hang": Failover(signal.SIGSTOP),
    "hang-short": Failover(signal.SIGSTOP, SHORT_PAUSE_S),
    "hang-long": Failover(signal.SIGSTOP, LONG_PAUSE_S),
    "hang-after": Failover(signal.SIGSTOP, follows_pauses=True),
    "hang-after-one": Failover(signal.SIGSTOP, follows_one_pause=True),
    "kill": Failover(signal.SIGKILL),
    "kill-short": Failover(signal.SIGKILL, SHORT_PAUSE_S),
    "kill-long": Failover(signal.SIGKILL, LONG_PAUSE_S),
    "kill-after": Failover(signal.SIGKILL, follows_pauses=True),
}


def plumeria_clusters(directories: list[Path]) -> Iterator[SecurePlumeria]:
    for directory in directories:
        yield SecurePlumeria(Path(tempfile.gettempdir()), directory.resolve())


def start(
    stack: ExitStack, cluster: SecureCluster, case: str, options: Options
) -> None:
    progress(case, cluster.name, "starts")
    stack.enter_context(cluster)
    if options.logs:
        stack.callback(keep_logs, cluster, options.logs / f"{case}-{cluster.name}")


def keep_logs(cluster: SecureCluster, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for log in cluster.dir.glob("*.log"):
        shutil.copy(log, directory)


def progress(case: str, system: str, text: str) -> None:
    print(f"{time.strftime('%X')} {case}, {system}: {text}")


def parse_options() -> Options:
    parser = argparse.ArgumentParser(prog="bench/run pauses", description=__doc__)
    add = parser.add_argument
    add("folders", metavar="DIR", type=Path, nargs="+")
    add("--cases", default=",".join(CASES), help=f"some of {', '.join(CASES)}")
    add("--seconds", type=float, default=60, help="duration of the pauses or the quota")
    add("--rounds", type=int, default=7, help="hangs or kills in each case")
    add("--rest", type=float, default=300, help="quiet seconds in the cases *-after")
    add("--holders", type=int, help=f"{HOLDERS}, or {QUOTA_HOLDERS} under a quota")
    add("--quota", type=float, help="for the case 'return', in percent of a core")
    add("--seed", type=int, default=1, help="selects the schedule of the pauses")
    add("--peers", type=Path, default="target/peers", help="directory with etcd37")
    add("--no-etcd", action="store_true", help="measures only the directories")
    add("--logs", type=Path, help="keeps the members' logs in this directory")
    options = parser.parse_args(namespace=Options())
    if options.seconds <= 0 or options.rounds <= 0:
        parser.error("--seconds and --rounds must be positive")
    lacks_etcd = not options.no_etcd and not (options.peers / "etcd37").exists()
    for name in options.cases.split(","):
        if not (case := CASES.get(name)):
            parser.error(f"there is no case '{name}'")
        if isinstance(case, Disturbance) and case.with_etcd and lacks_etcd:
            parser.error("etcd is missing: run bench/scripts/fetch-peers, or --no-etcd")
    for directory in options.folders:
        for program in ("lock-server", "lockctl", "holders-go"):
            if not (directory / program).exists():
                parser.error(f"{directory / program} is missing: see bench/README.md")
    return options


def main() -> None:
    options = parse_options()
    # The cgroups and the data must also be removed after SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows = []
    for case in options.cases.split(","):
        for system, result in CASES[case].run(case, options):
            progress(case, system, result)
            rows.append([f"{case}, {system}", result])
    print(markdown(["case", "result"], rows))


if __name__ == "__main__":
    main()
