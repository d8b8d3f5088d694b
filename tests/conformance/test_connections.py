"""The connection rules of the client protocol. The scenarios count connections."""

import ctypes
import itertools
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from cluster import DEADLINE, environment, wait_until
from launcher import Members
from network import WELCOME_CODE, Flow, Network
from stage import Stage
from test_hangs import page, three_members

# With this lease, a connection counts as silent after 5 s, and no renewal is due in the
# meantime.
LEASE_MS = 600_000
SILENCE_S = 5
# A client opens its spare connections after this time.
SPARES_S = 3
# The maximum number of dials that a client makes to find one member behind a single
# address.
DIALS_PER_MEMBER = 8
HELLO = b"PLUMERIA\1\0\2" + bytes(40)
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
# Lets waitpid wait for a thread.
WAIT_ALL = 0x40000000


class Scene:
    """Three members, and a network for one client at a time."""

    def __init__(self, stage: Stage, members: Members, network: Network) -> None:
        self.stage, self.members, self.network = stage, members, network
        self.primary = self.wait_for_primary(list(members.addresses))
        self.backups = [it for it in members.addresses if it != self.primary]
        self._uncounted = 0

    def wait_for_primary(self, candidates: list[int]) -> int:
        def find() -> list[int]:
            role = 'plumeria_role{role="primary"} 1'
            return [
                it for it in candidates if role in page(self.members, it, "/metrics")
            ]

        wait_until("a primary", find)
        return find()[0]

    def direct(self) -> str:
        order = [self.primary, *self.backups]
        return ",".join(self.network.addresses[member] for member in order)

    def one_address(self) -> str:
        return self.network.balancer(itertools.cycle([self.primary, *self.backups]))

    def hold(self, endpoints: str, lease_ms: int = LEASE_MS, **settings: str) -> None:
        """Starts a client that holds one lock."""
        self.client = self.stage.client(
            endpoints=endpoints, lease_ms=lease_ms, **settings
        )
        self.held, _ = self.client.acquire("held")

    def wait_for_spares(self) -> None:
        everyone = set(self.members.running)
        wait_until("spares", lambda: self.network.connected_members() == everyone)
        self.check_served("with-spares")
        self.new_flows()

    def new_flows(self) -> list[Flow]:
        """The dials since the last call."""
        flows = self.network.flows[self._uncounted :]
        self._uncounted += len(flows)
        return flows

    def dialled(self) -> list[int]:
        return [flow.member for flow in self.new_flows()]

    def signal(self, member: int, how: signal.Signals) -> None:
        process = self.members.running[member]
        process.send_signal(how)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def check_served(self, name: str) -> None:
        self.client.acquire(name)
        assert self.client.is_valid(self.held)
        wait_until("the state", lambda: self.client.state() == ("connected", 0))


@contextmanager
def scene(
    stage: Stage, program: str = "lock-server", allows_spares: bool = True
) -> Iterator[Scene]:
    with (
        three_members(stage, program, allows_spares) as members,
        closing(Network(members)) as network,
    ):
        yield Scene(stage, members, network)


@contextmanager
def stuck_replica_thread(process: subprocess.Popen[bytes]) -> Iterator[None]:
    tasks = Path(f"/proc/{process.pid}/task").iterdir()
    (thread,) = (
        int(it.name) for it in tasks if (it / "comm").read_text() == "replica\n"
    )
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(PTRACE_SEIZE, thread, None, None):
        pytest.skip("no right to use ptrace")
    ptrace(PTRACE_INTERRUPT, thread, None, None)
    os.waitpid(thread, WAIT_ALL)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH, thread, None, None)


def test_l32_a_short_job_uses_one_connection(stage: Stage) -> None:
    def dials_of_job() -> int:
        it.hold(it.direct())
        it.client.release(it.held)
        it.client.ask("close")
        return len(it.dialled())

    with scene(stage) as it:
        # On a busy machine, a job can be slow enough to dial a backup.
        assert any(dials_of_job() == 1 for _ in range(3))


@pytest.mark.parametrize(
    ("route", "how"),
    [(Scene.direct, signal.SIGKILL), (Scene.one_address, signal.SIGSTOP)],
    ids=["direct", "one-address"],
)
def test_l32_a_failover_needs_no_new_connection(stage: Stage, route, how) -> None:
    with scene(stage) as it:
        it.hold(route(it))
        it.wait_for_spares()
        it.signal(it.primary, how)
        it.check_served("after-failover")
        # During a slow election, a client may check that the dead member is still dead.
        allowed = {it.primary} if how == signal.SIGKILL else set()
        assert set(it.dialled()) <= allowed


def test_l32_behind_one_address_a_client_keeps_one_connection_by_default(
    stage: Stage,
) -> None:
    def open_flows() -> int:
        return sum(flow.is_open for flow in it.network.flows)

    with scene(stage, allows_spares=False) as it:
        it.hold(it.one_address(), lease_ms=15_000)
        time.sleep(SPARES_S + 1)
        assert open_flows() == 1
        it.signal(it.primary, signal.SIGSTOP)
        it.check_served("after-failover")
        wait_until("one connection", lambda: open_flows() == 1)


def test_l32_a_waiter_follows_handovers_on_its_first_connections(stage: Stage) -> None:
    with scene(stage) as it:
        it.hold(it.direct())
        it.wait_for_spares()
        other = stage.client(endpoints=it.members.endpoints)
        wanted, _ = other.acquire("wanted")
        wait = it.client.send("acquire", "wanted", "exclusive", -1)
        for member in (it.backups[0], it.primary):
            flags = [f"--endpoints={it.members.endpoints}", "--config=/dev/null"]
            command = ["lockctl", *flags, "members", "promote", str(member)]
            subprocess.run(command, env=environment(), check=True)
            it.check_served(f"at-{member}")
        other.pass_on([wanted], it.client, [wait])
        assert not it.dialled()


def test_l32_pauses_and_a_slow_link_cause_no_redial(stage: Stage) -> None:
    with scene(stage) as it:
        it.hold(it.direct(), cache="true")
        it.wait_for_spares()
        # With a cached lock, the client probes the primary, and notices each pause.
        it.client.use("cached", 1)
        for paused in ([it.primary], [it.primary], it.members.addresses):
            with it.network.paused(*paused):
                time.sleep(1.2)
            it.check_served(f"after-{time.monotonic()}")
        it.network.delay_s = 0.6
        it.check_served("slow")
        assert not it.dialled()
        assert it.network.connected_members() == set(it.members.addresses)


def test_l32_a_primary_that_is_slow_to_commit_is_not_redialed(stage: Stage) -> None:
    relay = stage.relay()
    client = stage.client(endpoints=relay.address, lease_ms=LEASE_MS)
    client.acquire("first")
    # On a busy machine, the first connection may have taken several dials.
    before, held_back = len(relay.open_at_accept), []
    # The member never sees the submission, but it answers each status call.
    relay.holds_back = held_back.append
    key = client.send("acquire", "slow", "exclusive", -1)
    time.sleep(SILENCE_S + 3)
    assert held_back and len(relay.open_at_accept) == before
    relay.holds_back = None
    for send in held_back:
        send()
    client.expect(key, "granted")


def test_l32_connections_that_a_firewall_has_dropped_are_replaced(stage: Stage) -> None:
    with scene(stage) as it:
        it.hold(it.direct())
        it.wait_for_spares()
        (first,) = it.network.open_flows(it.primary)
        for flow in it.network.flows:
            flow.drop()
        it.check_served("after-drop")
        assert len(it.dialled()) <= len(it.members.addresses)
        # Only a spare connection may be given up before there is a better one.
        assert first in it.network.raced
        wait_until("the end of the first connection", lambda: not first.is_open)


def test_l32_behind_one_address_a_dropped_connection_is_replaced_before_it_is_closed(
    stage: Stage,
) -> None:
    relay = stage.relay()
    client = stage.client(endpoints=relay.address, lease_ms=LEASE_MS)
    held, _ = client.acquire("held")
    before = len(relay.open_at_accept)
    relay.drops_calls_of = set(range(1, before + 1))
    client.acquire("after-drop")
    assert client.is_valid(held)
    assert relay.open_at_accept[before] >= 1


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["kill", "hang"])
def test_l32_dropped_spare_connections_only_delay_a_failover(
    stage: Stage, how: signal.Signals
) -> None:
    with scene(stage) as it:
        it.hold(it.direct())
        it.wait_for_spares()
        for flow in it.network.flows:
            if flow.member != it.primary:
                flow.drop()
        it.signal(it.primary, how)
        it.check_served("after-failure")
        dialled = it.dialled()
        assert all(dialled.count(backup) <= 1 for backup in it.backups)


def test_l32_a_hung_primary_is_not_redialed_while_the_others_are_slow(
    stage: Stage,
) -> None:
    with scene(stage) as it:
        it.hold(it.direct())
        it.wait_for_spares()
        it.signal(it.primary, signal.SIGSTOP)
        it.wait_for_primary(it.backups)
        # The answers take longer than a step, but arrive well before the backstop.
        it.network.delay_s = 0.3 * SILENCE_S
        it.check_served("after-hang")
        assert it.primary not in it.dialled()


def test_l32_a_client_leaves_a_primary_whose_replica_thread_is_stuck(
    stage: Stage,
) -> None:
    with scene(stage) as it:
        it.hold(it.one_address())
        it.wait_for_spares()
        with stuck_replica_thread(it.members.running[it.primary]):
            it.wait_for_primary(it.backups)
            it.check_served("after-election")
            wait_until("not ready", lambda: not page(it.members, it.primary, "/readyz"))
        assert not it.dialled()


def test_l32_a_new_client_gets_past_a_hung_member_behind_one_address(
    stage: Stage,
) -> None:
    with scene(stage) as it:
        hung = it.backups[0]
        it.signal(hung, signal.SIGSTOP)
        targets = itertools.chain([hung, hung], itertools.repeat(it.primary))
        it.hold(it.network.balancer(targets))
        assert it.dialled()[:3] == [hung, hung, it.primary]
        wait_until("the other dials end", lambda: not it.network.open_flows(hung))


def test_l32_the_first_dial_keeps_its_place_at_a_slow_member(stage: Stage) -> None:
    with scene(stage) as it:
        hung = it.backups[0]
        targets = itertools.chain([it.primary], itertools.repeat(hung))
        client = stage.client(endpoints=it.network.balancer(targets))
        with it.network.paused(hung):
            with it.network.paused(it.primary):
                key = client.send("acquire", "a", "exclusive", -1)
                wait_until("three dials", lambda: len(it.network.flows) >= 3)
                wait_until("the second ends", lambda: not it.network.flows[1].is_open)
            client.expect(key, "granted")


def test_l32_a_member_that_is_down_is_not_flooded_with_dials(stage: Stage) -> None:
    with scene(stage) as it:
        it.hold(it.direct(), lease_ms=15_000)
        it.wait_for_spares()
        it.members.kill(it.backups[0])
        time.sleep(2 * SPARES_S)
        it.check_served("later")
        assert len(it.dialled()) <= 1


def test_l32_a_tunnel_to_one_member_is_not_flooded_with_dials(stage: Stage) -> None:
    with scene(stage) as it:
        end = it.backups[0]
        it.hold(it.network.balancer(itertools.repeat(end)), lease_ms=15_000)
        it.new_flows()
        wait_until("a spare", lambda: end in it.network.connected_members())
        time.sleep(2 * SPARES_S)
        it.check_served("later")
        assert len(it.dialled()) <= DIALS_PER_MEMBER * len(it.backups)


def test_l32_a_full_member_drops_a_spare_connection_and_refuses_nobody(
    stage: Stage,
) -> None:
    def has_made_room() -> bool:
        for _ in range(5):
            caller = stack.enter_context(socket.create_connection(address, DEADLINE))
            caller.sendall(HELLO)
            assert caller.recv(1024)[WELCOME_CODE] == 0
        return not spare.is_open

    # With this limit, a member has room for about 300 connections.
    server = stage.directory / "small-server"
    server.write_text('#!/bin/sh\nulimit -n 640; exec lock-server "$@"\n')
    server.chmod(0o755)
    with scene(stage, str(server)) as it, ExitStack() as stack:
        it.hold(it.direct())
        it.wait_for_spares()
        (spare,) = it.network.open_flows(it.backups[0])
        address = it.members.addresses[it.backups[0]].split(":")
        # A member leaves a connection alone for a second after its last call.
        time.sleep(1)
        wait_until("the end of the spare connection", has_made_room)
        time.sleep(1)
        assert len(it.dialled()) <= 1
        it.signal(it.primary, signal.SIGKILL)
        it.check_served("after-failover")
