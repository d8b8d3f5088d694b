"""Scenarios with a hung member, where only the client's own checks can resolve the hang in time."""

import re
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPConnection

from cluster import DEADLINE, PORT, environment, wait_until
from driver import Driver
from launcher import Members
from network import FORWARDING_OFFSET
from stage import Stage

# With this lease, renewals are further apart than the deadline for a reply.
LEASE_MS = 600_000
# A member's id is added to each of these.
OWN_PORTS, METRICS_PORTS, FORWARDING_PORTS = PORT, PORT + 10, PORT + FORWARDING_OFFSET


@contextmanager
def three_members(
    stage: Stage, program: str = "lock-server", allows_spares: bool = True
) -> Iterator[Members]:
    members = Members(stage.directory, [OWN_PORTS + member for member in (1, 2, 3)])
    try:
        for member in members.addresses:
            flags = [
                "--log-mib=4",
                f"--metrics-listen={members.host}:{METRICS_PORTS + member}",
                f"--forward-listen={members.host}:{FORWARDING_PORTS + member}",
                f"--forward-spares={str(allows_spares).lower()}",
            ]
            members.launch(member, program, environment(), *flags)
        for member in members.addresses:
            wait_until("it is ready", lambda it=member: page(members, it, "/readyz"))
        yield members
    finally:
        members.kill()


def page(members: Members, member: int, path: str) -> str:
    """Empty unless the member answers with 200."""
    connection = HTTPConnection(members.host, METRICS_PORTS + member, DEADLINE)
    with suppress(OSError):
        connection.request("GET", path)
        with connection.getresponse() as answer:
            return answer.read().decode() if answer.status == 200 else ""
    return ""


def metric(members: Members, name: str) -> dict[int, float]:
    """The metric's value on each member. The name is a regular expression."""
    pages = {member: page(members, member, "/metrics") for member in members.running}
    found = {m: re.findall(f"(?m)^{name} (.*)", text) for m, text in pages.items()}
    return {member: float(values[0]) for member, values in found.items()}


def test_c7_only_a_client_that_waits_or_caches_probes_the_primary(stage: Stage) -> None:
    def calls() -> float:
        return sum(metric(members, 'plumeria_requests_total.*"status".').values())

    def is_quiet() -> bool:
        before = calls()
        time.sleep(1)
        return calls() == before

    def expect_probes() -> None:
        before = calls()
        wait_until("six probes", lambda: calls() >= before + 6)

    with three_members(stage) as members:
        holder = stage.client(endpoints=members.endpoints, lease_ms=LEASE_MS)
        other = stage.client(endpoints=members.endpoints, cache="true")
        key, _ = holder.acquire("a")
        wait = other.send("acquire", "a", "exclusive", -1)
        expect_probes()
        holder.release(key)
        other.expect(wait, "granted")
        other.release(wait)
        expect_probes()
        holder.acquire("a")
        wait_until("no probes", is_quiet)


def test_c1_a_cached_lock_and_a_waiter_move_on_after_a_hang(stage: Stage) -> None:
    def client(cache: str) -> Driver:
        return stage.client(endpoints=members.endpoints, lease_ms=LEASE_MS, cache=cache)

    with three_members(stage) as members:
        idle, other = client("true"), client("false")
        idle.use("a", 1)
        other.use("b", 1)
        waiter, (held, _) = client("false"), other.acquire("c")
        waiter.use("d", 1)
        wait = waiter.send("acquire", "c", "exclusive", -1)
        # The first renewal must have been answered.
        time.sleep(1.5)
        roles = metric(members, 'plumeria_role.*"primary".')
        members.running[max(roles, key=roles.__getitem__)].send_signal(signal.SIGSTOP)
        other.acquire("a")
        other.release(held)
        waiter.expect(wait, "granted")
