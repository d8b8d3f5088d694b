"""No holder behind a load balancer loses its lock when a member hangs, dies or is cut off from the other members.

The tests share one cluster with `forward-spares` and one without, and each fault hits all balancers at once. The
holders use TLS and the default lease.
"""

import argparse
import contextlib
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest

import balancers
from balancers import METHODS, PORTS
from deployment import AS_CLIENT, FRONT, Deployment, ask, deploy, need_programs
from holders import GO_HOLDERS
from launcher import TIMEOUT, until

FAULTS = [f"{role}-{kind}" for role in ("primary", "backup") for kind in ("hangs", "dies", "cut")]
# Longer than the lease, so a holder that still has its lock afterwards must have renewed during the fault.
FAULT_S = 18
# The clients count as fully connected once none has dialled for this long.
QUIET_S = 5
# With spare connections, a failover may need this many dials per holder, because a few do not find every
# member behind a random balancer.
FAILOVER_DIALS = 0.2
# These keep choosing the member that has just declined a client, so the client may not get its spare connections.
STICKY = {"source", "leastconn"}


@contextlib.contextmanager
def failed(deployment: Deployment, member: int, kind: str) -> Iterator[None]:
    """The fault is cleared even if the test fails, because the next test uses the same cluster."""
    process = deployment.members[member]
    if kind == "hangs":
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)
    elif kind == "dies":
        process.kill()
        try:
            yield
        finally:
            deployment.members[member] = deployment.start_member(member)
    else:
        deployment.set_cut(member, True)
        try:
            yield
            assert "3 of 3 members in sync" not in deployment.operate("status"), "the cut has no effect"
        finally:
            deployment.set_cut(member, False)


class Holders:
    """The clients behind one balancer. Each fault starts new ones, because the old ones avoid the failed member."""

    def __init__(self, deployment: Deployment, name: str, port: int, options: argparse.Namespace) -> None:
        self.deployment, self.name, self.variables = deployment, name, deployment.variables(port)
        self.holders = deployment.client(name, self.variables, str(GO_HOLDERS), name, str(options.holders))
        assert ask(self.holders).startswith("0 "), f"{name} has failed before the fault: {deployment.log(name)[:2000]}"
        self.runs = [self.run(str(number)) for number in range(options.runs)]
        assert all(map(ask, self.runs)), "a run has failed before the fault"

    def run(self, suffix: str) -> subprocess.Popen[str]:
        lock = f"{self.name}-{suffix}"
        return self.deployment.client(lock, self.variables, "lockctl", "run", lock, "--", "cat")

    def dials(self) -> int:
        """The total number of dials by the Go holders."""
        return int(ask(self.holders).split()[1])

    def end(self) -> tuple[int, int, int]:
        """Returns the locks lost by the Go clients, those lost by `lockctl`, and the exit status of a new run."""
        lost, new = int(ask(self.holders).split()[0]), self.run("new")
        for process in [*self.runs, new, self.holders]:
            process.communicate(timeout=TIMEOUT)
        return lost, sum(run.returncode != 0 for run in self.runs), new.returncode


def wait_until_settled(groups: dict[str, Holders]) -> None:
    def is_quiet() -> bool:
        before = [group.dials() for group in groups.values()]
        time.sleep(QUIET_S)
        return before == [group.dials() for group in groups.values()]

    until(is_quiet, "the clients stop dialling")


@pytest.fixture(scope="module", params=["default", "spares"])
def deployment(request: pytest.FixtureRequest) -> Iterator[Deployment]:
    need_programs("nginx", "helm", "go")
    with deploy(has_spares=request.param == "spares") as deployment:
        for name in PORTS:
            balancers.start(deployment, name)
        deployment.operate(through_haproxy_without_a_ready_member(deployment), "init", "locks/bootstrap-code")
        yield deployment


@pytest.mark.parametrize("fault", FAULTS)
def test_no_holder_loses_its_lock(deployment: Deployment, fault: str, pytestconfig: pytest.Config) -> None:
    options = pytestconfig.option
    deployment.primary()
    checked = set(options.balancers) - {"nginx"}
    until(lambda: all(set(balancers.states(deployment, it)) == {"UP"} for it in checked), "all members are in use")
    groups = {name: Holders(deployment, f"{fault}-{name}", PORTS[name], options) for name in options.balancers}
    wait_until_settled(groups)
    connections = {name: deployment.client_connections(PORTS[name]) for name in groups}
    early_dials = {name: group.dials() for name, group in groups.items()}
    (role, kind), primary = fault.split("-"), deployment.primary()
    with failed(deployment, primary if role == "primary" else primary % 3 + 1, kind):
        time.sleep(FAULT_S)
        dials = {name: group.dials() - early_dials[name] for name, group in groups.items()}
        results = {name: group.end() for name, group in groups.items()}
    for name, (in_go, in_lockctl, status) in results.items():
        lost = f"{in_go} of {options.holders} in Go, {in_lockctl} of {options.runs} in lockctl"
        print(f"{fault:14} {name:11} lost {lost}; {dials[name]} dials; a new run exits with {status}", flush=True)
    assert not any(map(any, results.values()))
    if not deployment.has_spares:
        assert set(connections.values()) == {options.holders + options.runs}, "each client has one connection"
    elif role == "primary":
        assert all(dials[name] <= FAILOVER_DIALS * options.holders for name in dials.keys() - STICKY), dials


def test_a_short_job_uses_one_connection(deployment: Deployment) -> None:
    def dials() -> int:
        lines = deployment.run(*AS_CLIENT, "cat", "/proc/net/snmp").splitlines()
        names, values = (line.split() for line in lines if line.startswith("Tcp:"))
        return int(values[names.index("ActiveOpens")])

    def dials_of_job() -> int:
        before, variables = dials(), deployment.variables(PORTS["roundrobin"])
        assert deployment.client("job", variables, "lockctl", "run", "job", "--", "true").wait(TIMEOUT) == 0
        return dials() - before

    deployment.primary()
    # On a busy machine, a job can be slow enough to dial again.
    assert any(dials_of_job() == 1 for _ in range(3))


def through_haproxy_without_a_ready_member(deployment: Deployment) -> str:
    until(lambda: balancers.states(deployment, METHODS[-1])[:3] == ["DOWN"] * 3, "no member is ready")
    return f"--endpoints={FRONT}:{PORTS[METHODS[-1]]}"


# This test must run last on its cluster, because it leaves two members dead.
def test_status_through_a_balancer_reports_a_lost_majority(deployment: Deployment) -> None:
    deployment.primary()
    for member in (1, 2):
        deployment.members[member].kill()
    address = through_haproxy_without_a_ready_member(deployment)
    status = deployment.client("status", deployment.variables(0), "lockctl", address, "status")
    said = status.communicate(timeout=TIMEOUT)[0] + deployment.log("status")
    assert "member 3 cannot reach an active primary" in said, said
