"""In any situation that a single-connection client would survive, spare connections never lose a lock or stop a job.

Each run has its own cluster, with holders in every library and under `lockctl run`. With debug binaries, set `-n` to at
most two runs per idle core, because an overloaded cluster loses locks for other reasons.
"""

import os
import signal
import time
from collections.abc import Callable, Iterator

import pytest

import balancers
import routes
from deployment import FRONT, HOSTS, MEMBERS, Deployment, deploy, need_programs
from holders import Holders

# A route is "direct" or a balancer. With "+spares", the members run with `forward-spares`.
DEFAULT = ["haproxy", "nginx"]
WITH_SPARES = ["haproxy+spares", "nginx+spares"]
# After this time, the clients have opened all spare connections that they are going to open.
SETTLE_S = 8
# Longer than the lease, so a holder that still has its lock afterwards must have renewed since the fault.
FAULT_S = 17
# The clients get this long to follow each new primary. All replacements together still take less than a lease.
REPLACEMENT_PAUSE_S = 2
JOBS = 3


class Situation:
    def __init__(self, deployment: Deployment, route: str, report: Callable[[str], None]) -> None:
        self.deployment, self.program, self.report = deployment, route.removesuffix("+spares"), report
        # Anything that went wrong, other than lost locks.
        self.problems: list[str] = []
        self.ports: list[int] = []

    def start(
        self,
        jobs: int = JOBS,
        jobs_through: int | None = None,
        addresses: int = 1,
        hosts: tuple[int, ...] = MEMBERS,
        slots: int = balancers.AMPLE_SLOTS,
        has_few_files: bool = False,
    ) -> None:
        """Starts a balancer for each address unless the route is direct, and then the holders."""
        if self.program == "direct":
            routes.let_clients_reach_members(self.deployment)
        else:
            self.ports = list(range(7201, 7201 + addresses))
        for port in self.ports:
            balancers.start_with_capacity(self.deployment, self.program, port, hosts, slots)
        self.holders = Holders(self.deployment, self.endpoints(), has_few_files)
        with routes.route_only_through(self.deployment, jobs_through):
            self.holders.start_jobs(jobs)
        self.holders.start_libraries()
        time.sleep(SETTLE_S)
        self.connections = self.deployment.client_connections() / Holders.count(jobs)
        if any(lost for lost, _ in self.holders.losses().values()):
            self.problems.append("losses before the fault, so the machine may be overloaded")

    def endpoints(self) -> str:
        """The addresses that an operator would give to a new client."""
        if self.ports:
            return ",".join(f"{FRONT}:{port}" for port in self.ports)
        return ",".join(f"10.0.0.{host}:7101" for host in self.deployment.hosts.values())

    def check_new_job(self, when: str) -> None:
        if not self.holders.can_start_job(self.endpoints()):
            self.problems.append(f"no new job {when}")

    def hang(self, member: int) -> None:
        self.deployment.members[member].send_signal(signal.SIGSTOP)

    def check(self) -> None:
        time.sleep(FAULT_S)
        losses = self.holders.losses()
        self.check_new_job("after the fault")
        lost = " ".join(f"{library} {lost}/{count}" for library, (lost, count) in losses.items())
        result = "; ".join([f"lost: {lost}", f"{self.connections:.1f} connections each", *self.problems])
        self.report(f"{result}; load {os.getloadavg()[0]:.0f}")
        self.holders.print_logs()
        assert not self.problems and not any(lost for lost, _ in losses.values()), result


@pytest.fixture
def deployment(route: str) -> Iterator[Deployment]:
    need_programs("nginx", "go", "node", "mvn", "javac")
    with deploy(has_spares=route in WITH_SPARES) as deployment:
        deployment.operate("init", "locks/bootstrap-code")
        deployment.primary()
        yield deployment


@pytest.fixture
def situation(deployment: Deployment, route: str, repetition: int, request: pytest.FixtureRequest) -> Situation:
    def report(result: str) -> None:
        name = request.node.originalname.removeprefix("test_")
        request.node.user_properties.append(("result", f"{name:34} {route:14} {repetition} {result}"))

    return Situation(deployment, route, report)


def after(member: int) -> int:
    """The member that usually succeeds this one as the primary."""
    return member % len(MEMBERS) + 1


@pytest.mark.parametrize("route", DEFAULT)
def test_balancer_has_two_slots_per_client(deployment: Deployment, situation: Situation) -> None:
    situation.start(slots=2 * Holders.count(JOBS))
    situation.check_new_job("before the fault")
    situation.hang(deployment.primary())
    situation.check()


@pytest.mark.parametrize("route", DEFAULT + WITH_SPARES)
def test_firewall_forgets_connections(deployment: Deployment, situation: Situation) -> None:
    firewall = routes.Firewall(deployment)
    situation.start()
    firewall.blackhole_connections()
    situation.check()


@pytest.mark.parametrize("route", ["direct", *WITH_SPARES])
def test_replaced_backup_keeps_running(deployment: Deployment, situation: Situation) -> None:
    # The balancer lists the successor's host from the start, and keeps the old one.
    situation.start(hosts=HOSTS[:4])
    backup = after(deployment.primary())
    deployment.set_cut(backup, True)
    deployment.stack.callback(deployment.set_cut, backup, False)
    deployment.replace(backup)
    deployment.operate("members", "promote", str(backup))
    situation.check()


@pytest.mark.parametrize("route", ["direct", *WITH_SPARES])
def test_process_has_few_descriptors(deployment: Deployment, situation: Situation) -> None:
    situation.start(has_few_files=True)
    if libraries := situation.holders.libraries_out_of_files():
        situation.problems.append(f"no free descriptor in {','.join(libraries)}")
    situation.hang(deployment.primary())
    situation.check()


@pytest.mark.parametrize("route", ["direct", *DEFAULT])
def test_all_members_are_replaced(deployment: Deployment, situation: Situation) -> None:
    situation.start(hosts=HOSTS)
    member = deployment.primary()
    for _ in MEMBERS:
        deployment.members[member].kill()
        time.sleep(REPLACEMENT_PAUSE_S)
        deployment.replace(member)
        member = after(member)
    situation.check()


@pytest.mark.parametrize("route", DEFAULT + WITH_SPARES)
def test_backup_hangs_behind_two_addresses(deployment: Deployment, situation: Situation) -> None:
    backup = after(deployment.primary())
    # A job is at risk only if this backup forwards it, and the balancer then picks the same backup for its next dial.
    situation.start(addresses=2, jobs=10, jobs_through=backup)
    situation.hang(backup)
    situation.check()
