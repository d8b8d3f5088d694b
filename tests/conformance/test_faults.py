"""Scenarios with a failover, lost messages, or an operator action."""

import signal

from cluster import wait_until
from relay import OPENS, RENEW_WAITS, SUBMIT
from stage import SHORT_LEASE_MS, Stage
from test_outages import YEAR_MS
from test_scenarios import WAITS, occupy, queue_up
from test_transfers import HOUR_MS


def test_calls_holds_and_waits_outlast_a_killed_and_a_paused_primary(
    stage: Stage,
) -> None:
    cluster = stage.new_cluster(replicas=3).start()
    first = cluster.primary()
    # With this lease, the client can detect a paused primary in time only by asking
    # another member.
    holder = stage.client(endpoints=cluster.endpoints, lease_ms=HOUR_MS)
    # This client must learn the other addresses.
    waiter = stage.client(endpoints=cluster.addresses[first], lease_ms=HOUR_MS)
    held, keys = occupy(holder), queue_up(cluster, waiter)
    cluster.kill(first)
    holder.use("killed", 1)
    cluster.start()
    cluster.running[cluster.primary()].send_signal(signal.SIGSTOP)
    for client in (holder, waiter):
        client.use("paused", 1)
    cluster.resume()
    holder.pass_on(held, waiter, keys)


def test_calls_lost_answers_open_one_session_and_make_one_grant(stage: Stage) -> None:
    def is_first(call: int) -> bool:
        if call == SUBMIT:
            tokens.update(holder["token"] for holder in stage.cluster.holders("a"))
        return call in (*OPENS, SUBMIT) and relay.answers[call] == 1

    tokens: set[int] = set()
    relay = stage.relay()
    relay.is_cut_at = is_first
    _, token = stage.client(endpoints=relay.address).acquire("a")
    assert any(relay.answers[call] > 1 for call in OPENS)
    assert len(stage.cluster.sessions()) == 1
    assert tokens == {token}


def test_calls_an_outcome_and_a_close_are_retried_after_a_reset(stage: Stage) -> None:
    relay = stage.relay()
    client = stage.client(endpoints=relay.address, cache="true")
    job = client.take("job", "job", YEAR_MS)
    relay.resets_at_next_call = True
    client.finish(job)
    wait_until("a success", lambda: stage.cluster.outcome("job") == "succeeded")
    client.use("a", 1)
    relay.resets_at_next_call = True
    client.expect(client.send("close"), "closed")
    assert not relay.resets_at_next_call and not stage.cluster.holders("a")


def test_calls_a_cut_off_client_signals_its_loss_and_its_waits_go_on(
    stage: Stage,
) -> None:
    relay, rival = stage.relay(), stage.client()
    held = occupy(rival)
    client = stage.client(endpoints=relay.address, lease_ms=SHORT_LEASE_MS)
    own = [client.acquire("own")[0], client.take("permit", "own", 1, 1, -1)]
    local = client.send("acquire", "own", "exclusive", -1)
    keys = [*queue_up(stage.cluster, client), local]
    relay.stalls_calls = True
    held.append(rival.acquire("own")[0])
    assert all(map(client.has_signalled, own))
    relay.stalls_calls = False
    rival.pass_on(held, client, keys)
    wait_until("a notice of the loss", lambda: client.state()[1] == 1)
    assert not any(map(client.is_valid, own))


def test_calls_a_client_without_notices_learns_of_a_revoke(stage: Stage) -> None:
    deaf = stage.client(endpoints=stage.relay().address, lease_ms=5000, cache="true")
    deaf.use("a", 1)
    stage.client().acquire("a")
    assert deaf.state()[1] == 0


def test_calls_a_force_released_lock_is_granted_again_after_its_holder_stops(
    stage: Stage,
) -> None:
    calls = stage.directory / "hook"
    client, other = stage.client(hook=calls, lease_ms=HOUR_MS), stage.client()
    held = [client.send("all", -1, "a", "sibling"), client.send(*WAITS["permit"](-1))]
    tokens = [int(client.expect(key, "granted")[0]) for key in held]
    keys = queue_up(stage.cluster, other)
    for token in tokens:
        stage.cluster.force("a", token, is_now=False)
    wait_until("the signals", lambda: all(map(client.has_signalled, held)))
    other.check_waits(*keys)
    for key, waiter in zip(held, keys, strict=True):
        client.expect(client.send("finish", key=key), "lost")
        other.expect(waiter, "granted")
    other.acquire("sibling")
    assert calls.read_text() == "sibling\n"


def test_calls_a_grant_force_released_before_it_arrives_is_not_used(
    stage: Stage,
) -> None:
    relay, holder = stage.relay(), stage.client()
    held, _ = holder.acquire("a")
    client = stage.client(endpoints=relay.address, lease_ms=10_000)
    waiter = client.send(*WAITS["set"](-1))
    wait_until("the set waits", lambda: stage.cluster.waiters("a"))
    relay.stalls_calls = True
    holder.release(held)
    wait_until("the grant", lambda: stage.cluster.holders("b"))
    stage.cluster.force("b", forced := stage.cluster.holders("b")[0]["token"])
    relay.stalls_calls = False
    assert min(map(int, client.expect(waiter, "granted"))) > forced


def test_c7_a_waiter_with_a_long_lease_renews_often(stage: Stage) -> None:
    occupy(stage.client())
    relay = stage.relay()
    client = stage.client(endpoints=relay.address, lease_ms=HOUR_MS)
    client.send(*WAITS["permit"](-1))
    wait_until("two renewals", lambda: relay.answers[RENEW_WAITS] >= 2)
