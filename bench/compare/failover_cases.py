"""The cases of `bench/run failover`, and the code that runs one."""

import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import routes
from busy_host import cpu_quota, stopped_thread
from clusters import MEMBERS
from crowd import LEASE_S, Crowd
from network import Handshakes, Host, become_router, partitioned
from routes import RoutedCluster

RENEWAL_S = LEASE_S / 5
# Dials and handshakes are counted for this long after the start of a fault.
BURST_S = 12
# Longer than the lease, so a holder that keeps its lock must have renewed it.
FAULT_S = 18
STEADY_S = 15
# The clients have settled when none has dialled for this long.
QUIET_S = 2 * RENEWAL_S
PARTITION_S = 5
# Long enough for each client to miss a renewal response.
STALL_S = 5


@dataclass(frozen=True)
class Plan:
    """The arguments of one run."""

    case: str
    programs: Path
    libraries: list[str]
    # Number of holders per library.
    clients: int
    # The share of a core that each member gets in the cases with a quota.
    quota: float
    down_s: float


@dataclass(frozen=True)
class Result:
    """The effect of a fault on one library's holders. Dials are per client."""

    row: str
    library: str
    build: str
    clients: int
    arrival_s: float
    # Dials before the fault, including the first connection.
    early_dials: float
    # Includes clients that never acquired their lock.
    lost: int
    dials: float
    handshakes: float
    delay_s: float
    steady_dials_per_minute: float


class Run:
    """A cluster with holders. Each library has its own host, which counts dials."""

    def __init__(self, stack: ExitStack, plan: Plan) -> None:
        self.stack, self.plan, self.case = stack, plan, CASES[plan.case]
        become_router()
        self.cluster = RoutedCluster(
            plan.programs, self.case.has_tls, self.case.allows_spares
        )
        stack.enter_context(self.cluster)
        endpoints = self.case.route(stack, self.cluster)
        variables = self.cluster.variables("worker") | {"LOCK_ENDPOINTS": endpoints}
        self.hosts = [Host(it, f"10.2.{n}") for n, it in enumerate(plan.libraries)]
        if self.case.impair:
            self.case.impair(self)
        self.handshakes = [Handshakes(stack, host) for host in self.hosts]
        began = time.monotonic()
        self.crowds = [
            Crowd(
                stack, plan.programs / f"crowd-{it.name}", it, variables, plan.clients
            )
            for it in self.hosts
        ]
        self.refused = [crowd.wait_for_arrival() for crowd in self.crowds]
        self.arrival_s = time.monotonic() - began

    def dials(self) -> list[int]:
        return [host.dials() for host in self.hosts]

    def settle(self) -> None:
        """Waits for the spare connections, but gives up if the dials never stop."""
        self.cluster.wait()
        end = time.monotonic() + 3 * QUIET_S + self.plan.clients / 100
        dials, quiet_since = self.dials(), time.monotonic()
        while time.monotonic() < min(end, quiet_since + QUIET_S):
            time.sleep(1)
            if (now := self.dials()) != dials:
                dials, quiet_since = now, time.monotonic()
        # Randomize the fault's timing relative to the renewals.
        time.sleep(random.uniform(0, RENEWAL_S))
        # Do this last, because a fault that misses the primary would lose no locks.
        self.cluster.wait()

    def measure(self) -> Iterator[Result]:
        for name, fault in self.case.faults.items():
            self.settle()
            yield from self.measure_fault(f"{self.plan.case} {name}".strip(), fault)

    def measure_fault(self, row: str, fault: Fault) -> list[Result]:
        if self.case.prepare:
            self.case.prepare(self)
        early_handshakes = [it.count() for it in self.handshakes]
        early_dials = self.dials()
        with ThreadPoolExecutor() as pool, contextmanager(fault)(self):
            began = time.monotonic()
            delays = [pool.submit(crowd.time_request) for crowd in self.crowds]
            time.sleep(BURST_S)
            dials, handshakes = self.dials(), [it.count() for it in self.handshakes]
            time.sleep(max(0, began + FAULT_S - time.monotonic()))
            steady_s = self.plan.down_s if self.case.is_long else STEADY_S
            late_dials = self.dials()
            time.sleep(steady_s)
            last_dials = self.dials()
        clients = self.plan.clients
        return [
            Result(
                row=row,
                library=crowd.host.name,
                build=self.plan.programs.name,
                clients=clients,
                arrival_s=self.arrival_s,
                early_dials=early_dials[n] / clients,
                lost=self.refused[n] + crowd.lost(),
                dials=(dials[n] - early_dials[n]) / clients,
                handshakes=(handshakes[n] - early_handshakes[n]) / clients,
                delay_s=delays[n].result(),
                steady_dials_per_minute=(
                    (last_dials[n] - late_dials[n]) / clients * 60 / steady_s
                ),
            )
            for n, crowd in enumerate(self.crowds)
        ]


# A fault is injected before its `yield`, and repaired after it.
Fault = Callable[[Run], Iterator[None]]


def no_fault(run: Run) -> Iterator[None]:
    yield


def kill(run: Run, after_primary: int = 0) -> Iterator[None]:
    cluster = run.cluster
    member = (cluster.primary + after_primary) % MEMBERS
    cluster.members[member].kill()
    cluster.members[member].wait()
    yield
    cluster.members[member] = cluster.start(member)


def kill_under_quota(run: Run) -> Iterator[None]:
    cluster = run.cluster
    backups = [it for n, it in enumerate(cluster.members) if n != cluster.primary]
    with cpu_quota(backups, run.plan.quota):
        yield from kill(run)


def hang(run: Run) -> Iterator[None]:
    primary = run.cluster.members[run.cluster.primary]
    primary.send_signal(signal.SIGSTOP)
    # The request must not reach the primary before the signal has taken effect.
    os.waitid(os.P_PID, primary.pid, os.WSTOPPED | os.WNOWAIT)
    yield
    primary.send_signal(signal.SIGCONT)


def stick(run: Run) -> Iterator[None]:
    with stopped_thread(run.cluster.members[run.cluster.primary], "replica"):
        yield


def partition(run: Run) -> Iterator[None]:
    with partitioned(f"{run.cluster.host.subnet}.0/24", PARTITION_S):
        yield


def lose_packets(run: Run) -> None:
    for host in [*run.hosts, run.cluster.host]:
        host.lose_packets(0.05)


def limit_rate(run: Run) -> None:
    for host in run.hosts:
        host.limit_rate(kbit_per_s=16)


def drop_idle_connections(run: Run) -> None:
    """A stall makes even a client without spare connections dial a backup."""
    primary = run.cluster.endpoints[run.cluster.primary]
    with partitioned(primary.split(":")[0], STALL_S):
        time.sleep(STALL_S)
    run.settle()
    for host in run.hosts:
        host.drop_connections(but_to=primary)


@dataclass(frozen=True)
class Case:
    # The faults are injected one after another, and each gets its own named row.
    faults: dict[str, Fault]
    route: Callable[[ExitStack, RoutedCluster], str] = routes.direct
    # Number of holders per library.
    clients: int = 6
    has_tls: bool = True
    # Whether forward-spares is enabled on the members.
    allows_spares: bool = False
    # Runs before the clients arrive.
    impair: Callable[[Run], None] | None = None
    # Runs just before a fault. Its dials are not attributed to the fault.
    prepare: Callable[[Run], None] | None = None
    # Whether the case uses `Plan.quota`, and so needs one cluster per library.
    has_quota: bool = False
    # Whether the steady state lasts for `Plan.down_s`.
    is_long: bool = False
    # Whether it needs the whole machine.
    is_heavy: bool = False


QUOTA_CLIENTS = 250
CASES = {
    "down": Case({"": partial(kill, after_primary=1)}, is_long=True),
    "quota": Case({"": kill_under_quota}, clients=QUOTA_CLIENTS, has_quota=True),
    "quota-haproxy": Case(
        {"": kill_under_quota}, routes.haproxy, clients=QUOTA_CLIENTS, has_quota=True
    ),
    "hang-nginx": Case({"": hang}, routes.nginx, clients=84),
    "hang-haproxy": Case({"": hang}, routes.haproxy, clients=84),
    "dropped-kill": Case({"": kill}, prepare=drop_idle_connections),
    "dropped-hang": Case({"": hang}, prepare=drop_idle_connections),
    "stuck": Case({"": stick}, routes.haproxy, clients=12),
    "partition": Case({"": partition}),
    "loss": Case({"": no_fault}, impair=lose_packets),
    "slow": Case({"": no_fault}, clients=1, impair=limit_rate),
    "tunnel": Case({"": no_fault}, routes.tunnel, is_long=True),
    "kill": Case({"": kill}),
    "hang": Case({"": hang}),
    "crowd": Case({"kill": kill, "hang": hang}, clients=15_000, is_heavy=True),
    "crowd-plain": Case(
        {"kill": kill, "hang": hang}, clients=15_000, has_tls=False, is_heavy=True
    ),
}
CASES |= {
    f"{name}-spares": replace(CASES[name], allows_spares=True)
    for name in ("quota-haproxy", "hang-nginx", "hang-haproxy")
}
