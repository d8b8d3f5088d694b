"""The connection rules of the client protocol. The scenarios count connections."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass

import pytest

from cluster import wait_until
from driver import Driver
from launcher import Members
from network import Network
from stage import Stage
from test_hangs import metric, three_members

# With this lease, a connection is silent after 5 s, and no renewal is due meanwhile.
LEASE_MS = 600_000
SILENCE_S = 5


@dataclass
class Scene:
    """A client that holds one lock. It caches another, so it probes its primary."""

    members: Members
    network: Network
    client: Driver
    primary: int
    held: int

    def pause_primary(self, times: int) -> None:
        for _ in range(times):
            with self.network.paused(self.primary):
                time.sleep(0.7)
            time.sleep(0.4)

    def connect_to_backups(self) -> None:
        """Makes the client ask both backups for the view, by delaying their answers."""
        backups = [it for it in self.members.addresses if it != self.primary]
        self.client.use("cached", 1)
        with self.network.paused(*self.members.addresses):
            wait_until("two dials", lambda: all(map(self.network.open_flows, backups)))
        self.check_served("after-questions")

    def check_served(self, name: str) -> None:
        self.client.acquire(name)
        assert self.client.is_valid(self.held)
        wait_until("the state", lambda: self.client.state() == ("connected", 0))


@contextmanager
def scene(stage: Stage) -> Iterator[Scene]:
    with three_members(stage) as members, closing(Network(members)) as network:
        roles = metric(members, 'plumeria_role.*"primary".')
        primary = max(roles, key=roles.__getitem__)
        order = sorted(network.addresses, key=lambda member: member != primary)
        endpoints = [network.addresses[member] for member in order]
        client = stage.client(
            endpoints=",".join(endpoints), lease_ms=LEASE_MS, cache="true"
        )
        held, _ = client.acquire("held")
        client.use("cached", 1)
        # The first renewal and the list of members must have arrived.
        time.sleep(1.5)
        # On a busy machine, the first search may have dialled a backup too.
        network.flows[:] = [flow for flow in network.flows if flow.is_open]
        yield Scene(members, network, client, primary, held)


def test_l32_pauses_cost_at_most_three_dials_and_never_the_first_connection(
    stage: Stage,
) -> None:
    with scene(stage) as it:
        (first,) = it.network.open_flows(it.primary)
        it.pause_primary(times=5)
        assert it.network.dials_since(first) in (1, 2)
        with it.network.paused(*it.members.addresses):
            time.sleep(SILENCE_S + 1)
            wait_until("a race", lambda: len(it.network.open_flows(it.primary)) == 2)
            assert first.is_open
        it.check_served("after-pauses")
        it.pause_primary(times=2)
        assert it.network.dials_since(first) <= 3
        wait_until("one", lambda: len(it.network.open_flows(it.primary)) == 1)


def test_l32_a_primary_that_is_slow_to_commit_gets_no_dial(stage: Stage) -> None:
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


def test_l32_a_second_connection_replaces_one_that_a_firewall_has_dropped(
    stage: Stage,
) -> None:
    with scene(stage) as it:
        it.connect_to_backups()
        (first,) = it.network.open_flows(it.primary)
        before = len(it.network.flows)
        it.network.drop_flows()
        it.check_served("after-drop")
        assert len(it.network.flows) - before <= 3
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


def test_l32_a_failover_uses_the_connection_of_an_earlier_question(
    stage: Stage,
) -> None:
    with scene(stage) as it:
        it.connect_to_backups()
        it.members.kill(it.primary)
        it.check_served("after-kill")
        dialled = [flow.member for flow in it.network.flows]
        assert all(dialled.count(member) == 1 for member in it.members.running)


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["kill", "hang"])
def test_l32_a_failover_succeeds_if_a_firewall_has_dropped_the_idle_connections(
    stage: Stage, how: signal.Signals
) -> None:
    with scene(stage) as it:
        it.connect_to_backups()
        for flow in it.network.flows:
            flow.is_dropped = flow.member != it.primary
        it.members.running[it.primary].send_signal(how)
        it.check_served("after-failure")


def test_l32_a_slow_link_costs_at_most_one_dial_to_each_backup(stage: Stage) -> None:
    with scene(stage) as it:
        (first,) = it.network.open_flows(it.primary)
        it.network.delay_s = 1.2
        for number in range(4):
            it.check_served(f"slow-{number}")
        dialled = [flow.member for flow in it.network.flows]
        assert first.is_open and len(dialled) == len(set(dialled))
