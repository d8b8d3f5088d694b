"""One function per situation. Each function's name includes the contract rule that it tests."""

import signal
import time

from cluster import DEADLINE, Cluster, wait_until
from driver import Driver, kinds
from relay import LIST_WAITS, RENEW_WAITS, SUBMIT
from stage import SHORT_LEASE_MS, Stage

# Longer than a default client keeps an unused lock, in seconds.
REST = 0.6
# A try-acquire waits about 5 s for a primary. It must not give up sooner than this.
TRY_OUTAGE_MIN_S = 4.0
# Each way of waiting for the name `a`, as a function of the timeout in ms.
WAITS = {
    "lock": lambda ms: ("acquire", "a", "exclusive", ms),
    "set": lambda ms: ("all", ms, "a", "b"),
    "permit": lambda ms: ("permit", "a", 1, 1, ms),
}


def heat(stage: Stage, name: str) -> Driver:
    """Returns a client that has acquired a lock in a loop until it was cached.

    A slow machine cannot reach 100 acquisitions per second. A lock also becomes hot if its callers spend most of their
    time waiting for the cluster, so the relay delays replies until they do.
    """
    relay, uses = stage.relay(), 25
    client = stage.client(endpoints=relay.address)
    for delay_s in sorted([0, 0.005, 0.025, 0.1, 0.4] * 8):
        relay.delay_s, before = delay_s, relay.answers[SUBMIT]
        client.use(name, uses)
        if relay.answers[SUBMIT] - before < uses:
            relay.delay_s = 0
            return client
    raise AssertionError("each use of a hot lock made a request")


def occupy(client: Driver) -> list[int]:
    """Takes the lock `a` and the only permit of the semaphore `a`. Returns the ids."""
    return [client.take(*WAITS[form](-1)) for form in ("lock", "permit")]


def queue_up(cluster: Cluster, client: Driver) -> list[int]:
    """Queues a lock set and a permit behind `occupy`. Returns the ids."""
    keys = [client.send(*WAITS[form](-1)) for form in ("set", "permit")]
    wait_until("the set waits", lambda: cluster.waiters("a"))
    wait_until("the permit waits", lambda: cluster.waiters("a", "semaphores"))
    return keys


def test_c1_a_lock_that_is_used_ten_times_is_not_cached(stage: Stage) -> None:
    client = stage.client()
    client.use("other", 1)
    before = stage.cluster.ops()
    client.use("a", 10)
    assert stage.cluster.ops() - before >= 10
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))


def test_c1_a_hot_lock_is_cached_and_released_when_idle(stage: Stage) -> None:
    heat(stage, "a")
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))


def test_c1_explicit_caching_keeps_a_lock_until_it_is_revoked(stage: Stage) -> None:
    stage.client(cache="true").use("a", 1)
    time.sleep(REST)
    assert stage.cluster.holders("a")
    stage.client().acquire("a")


def test_c1_a_hook_turns_caching_on_and_runs_before_the_next_grant(
    stage: Stage,
) -> None:
    calls = stage.directory / "hook"
    calls.touch()
    stage.client(hook=calls).use("a", 1)
    time.sleep(REST)
    assert calls.read_text() == ""
    stage.client().acquire("a")
    assert calls.read_text() == "a\n"


def test_c1_without_caching_each_acquisition_makes_a_request(stage: Stage) -> None:
    client, before = stage.client(cache="false"), stage.cluster.ops()
    client.use("a", 200)
    assert stage.cluster.ops() - before >= 200
    tokens = client.use("a", 3, "token")
    assert tokens == sorted(set(tokens))
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))


def test_c2_a_process_that_dies_after_its_section_leaves_no_lock(stage: Stage) -> None:
    for number in range(12):
        # Only a release can free the lock before the deadline.
        client = stage.client(lease_ms=600_000)
        client.send("last", f"a{number}", 2)
        assert client.process.wait(DEADLINE) == -signal.SIGKILL
    sessions = stage.cluster.sessions
    wait_until("all locks are free", lambda: not any(s["held"] for s in sessions()))


def test_c3_each_acquisition_that_reads_its_token_gets_a_new_one(stage: Stage) -> None:
    tokens = heat(stage, "a").use("a", 50, "token")
    assert len(tokens) == 50 and tokens == sorted(set(tokens))


def test_c3_a_local_waiter_does_not_inherit_a_token_that_was_read(stage: Stage) -> None:
    client = stage.client()
    first, token = client.acquire("a")
    second = client.send("acquire", "a", "exclusive", -1)
    time.sleep(0.3)
    client.release(first)
    assert int(client.expect(second, "granted")[0]) > token


def test_c3_a_late_read_never_returns_another_acquisitions_token(stage: Stage) -> None:
    client = heat(stage, "a")
    word, *tokens = client.ask("late", "a", 25)
    if word == "unsupported":
        return
    older, last, later = map(int, tokens)
    assert older < last < later
    if older == 0:
        wait_until("a warning", lambda: client.has_logged("token 0"))


def test_c3_a_late_read_returns_a_token_that_no_other_acquisition_had(
    stage: Stage,
) -> None:
    word, *tokens = stage.client().ask("late", "a", 2)
    if word != "unsupported":
        older, last, later = map(int, tokens)
        assert 0 < older < last < later


def test_c3_with_explicit_caching_acquisitions_share_the_token(stage: Stage) -> None:
    assert len(set(stage.client(cache="true").use("a", 5, "token"))) == 1


def test_c4_a_client_does_not_trust_another_cluster_at_a_retired_address(
    stage: Stage,
) -> None:
    other = stage.new_cluster()
    client = stage.client(endpoints=f"{other.address},{stage.cluster.address}")
    held, _ = client.acquire("mine")
    stage.client().acquire("a")
    other.start()
    stage.cluster.kill()
    assert "unavailable" in kinds(client.ask("acquire", "a", "exclusive", 3000))
    stage.cluster.start()
    client.acquire("b")
    assert stage.cluster.holders("b") and client.is_valid(held)
    assert not other.sessions()


def test_c4_half_of_the_endpoints_are_not_enough_to_switch_clusters(
    stage: Stage,
) -> None:
    other = stage.new_cluster()
    endpoints = f"{other.address},{stage.cluster.address}"
    client = stage.client(endpoints=endpoints, lease_ms=SHORT_LEASE_MS)
    held, _ = client.acquire("mine")
    other.start()
    stage.cluster.kill()
    wait_until("the lease ends", lambda: not client.is_valid(held))
    assert "unavailable" in kinds(client.ask("acquire", "a", "exclusive", 3000))
    assert not other.sessions()


def test_c4_a_client_moves_to_a_replaced_cluster_after_its_lease(stage: Stage) -> None:
    client = stage.client(lease_ms=2 * SHORT_LEASE_MS)
    held, _ = client.acquire("mine")
    stage.cluster.replace()
    if client.is_valid(held):
        answer = client.ask("acquire", "early", "exclusive", 500)
        assert answer[0] != "granted" or not client.is_valid(held)
    wait_until("a grant", lambda: client.ask(*WAITS["lock"](5000))[0] == "granted")
    assert not client.is_valid(held)
    assert any("cluster" in line for line in client.logged())


def test_c4_a_client_refuses_a_cluster_with_smaller_tokens(stage: Stage) -> None:
    client = stage.client(lease_ms=SHORT_LEASE_MS)
    for _ in range(100):
        client.release(client.acquire("a")[0])
    stage.cluster.replace(tokens="counter")

    def is_refused() -> bool:
        answer = client.ask(*WAITS["lock"](5000))
        assert "unavailable" in kinds(answer)
        return "lock-server restore" in " ".join(answer)

    wait_until("the error names the remedy", is_refused)
    wait_until("the next call fails, too", is_refused)


def test_c5_close_waits_for_a_running_section(stage: Stage) -> None:
    calls = stage.directory / "hook"
    calls.touch()
    client, other = stage.client(hook=calls), stage.client()
    # A driver can be slow to start and connect.
    other.use("other", 1)
    block = client.send("block", "a", 1500)
    client.expect(block, "entered")
    waiter = other.send("acquire", "a", "exclusive", -1)
    wait_until("the other client waits", lambda: stage.cluster.waiters("a"))
    close = client.send("close")
    wait_until("the hook runs", calls.read_text)
    assert client.has_answered(block), "the hook ran during the block"
    other.expect(waiter, "granted")
    client.expect(close, "closed")


def test_c5_close_abandons_a_stuck_section_as_a_crash_would(stage: Stage) -> None:
    calls = stage.directory / "hook"
    calls.touch()
    client = stage.client(hook=calls, lease_ms=SHORT_LEASE_MS, lock_delay_ms=60_000)
    client.expect(client.send("block", "a", 100_000), "entered")
    # The answer can be an error, because a lock stays in use.
    client.ask("close")
    assert calls.read_text() == ""
    answer = stage.client().ask("acquire", "a", "exclusive", 2 * SHORT_LEASE_MS)
    assert kinds(answer) == {"in-use"}


def test_c6_a_lock_in_use_is_not_reported_as_unavailable(stage: Stage) -> None:
    occupy(stage.client())
    client = stage.client()
    client.use("other", 1)
    for form, wait in WAITS.items():
        for timeout_ms in (0, 1500):
            assert kinds(client.ask(*wait(timeout_ms))) == {"in-use"}, (
                form,
                timeout_ms,
            )


def check_outage(client: Driver) -> None:
    timed = {form: client.send(*wait(1000)) for form, wait in WAITS.items()}
    for form, key in timed.items():
        assert kinds(client.answer(key)) == {"timeout", "unavailable"}, form
    tries = {
        "lock": client.send("acquire", "c", "exclusive", 0),
        "set": client.send("all", 0, "d", "e"),
        "permit": client.send("permit", "f", 1, 1, 0),
    }
    for form, key in tries.items():
        assert "unavailable" in kinds(client.answer(key)), form


def test_c6_a_dead_cluster_is_unavailable(stage: Stage) -> None:
    client = stage.client()
    client.use("other", 1)
    stage.cluster.kill()
    check_outage(client)


def test_c6_a_hanging_cluster_is_unavailable(stage: Stage) -> None:
    client = stage.client()
    client.use("other", 1)
    stage.cluster.pause()
    check_outage(client)


def send_tries(client: Driver) -> dict[int, float]:
    """Tries each form of `a`. Returns the time at which each id was sent."""
    sent = time.monotonic()
    return {client.send(*wait(0)): sent for wait in WAITS.values()}


def check_no_try_gives_up_early(client: Driver, tries: dict[int, float]) -> None:
    """Collects the answers. Each must be "in use", or "unavailable" after the full wait."""

    def are_answered() -> bool:
        for key in [key for key in tries if client.has_answered(key)]:
            answer, waited_s = client.answer(key), time.monotonic() - tries.pop(key)
            if answer != ["timeout"]:
                assert "unavailable" in kinds(answer), answer
                assert waited_s >= TRY_OUTAGE_MIN_S, answer
        return not tries

    wait_until("all tries end", are_answered)


def test_c6_tries_of_a_busy_name_wait_for_a_primary_that_dies_meanwhile(
    stage: Stage,
) -> None:
    occupy(stage.client())
    client = stage.client()
    client.use("other", 1)
    tries: dict[int, float] = {}
    for _ in range(15):
        time.sleep(0.02)
        tries |= send_tries(client)
    stage.cluster.kill()
    check_no_try_gives_up_early(client, tries)


def test_c6_a_try_behind_a_queued_waiter_outlasts_a_restart(stage: Stage) -> None:
    occupy(stage.client())
    client = stage.client()
    queue_up(stage.cluster, client)
    stage.cluster.kill()
    wait_until("disconnected", lambda: client.state()[0] == "disconnected")
    tries = send_tries(client)
    client.check_waits(*tries)
    stage.cluster.start()
    check_no_try_gives_up_early(client, tries)


def test_c6_a_timeout_during_an_outage_is_both_timeout_and_unavailable(
    stage: Stage,
) -> None:
    occupy(stage.client())
    client = stage.client()
    client.acquire("own")
    waiter = client.send(*WAITS["lock"](6000))
    wait_until("the client waits", lambda: stage.cluster.waiters("a"))
    stage.cluster.kill()
    local = client.send("acquire", "own", "exclusive", 5000)
    for key in (waiter, local):
        assert kinds(client.answer(key)) == {"timeout", "unavailable"}


def test_c7_waits_that_timed_out_leave_the_queues(stage: Stage) -> None:
    occupy(stage.client())
    client = stage.client()
    client.use("other", 1)
    for wait in WAITS.values():
        for key in [client.send(*wait(500)) for _ in range(10)]:
            kinds(client.answer(key))
    cluster = stage.cluster
    wait_until("no waiter is left", lambda: not cluster.waiters("a"))
    wait_until("no waiter is left", lambda: not cluster.waiters("a", "semaphores"))
    assert not cluster.holders("b")


def test_c7_readers_proceed_after_a_writer_gives_up(stage: Stage) -> None:
    client, writer = stage.client(lease_ms=15_000), stage.client()
    first = client.send("acquire", "a", "shared", -1)
    [token] = client.expect(first, "granted")
    writer.send(*WAITS["lock"](-1))
    wait_until(
        "the revoke", lambda: not client.can_acquire("acquire", "a", "shared", 0)
    )
    # This wait spans a renewal, which must not clear a revoke that is still pending.
    assert kinds(client.ask("acquire", "a", "shared", 4500)) == {"in-use"}
    writer.ask("close")
    assert client.ask("acquire", "a", "shared", -1) == ["granted", token]
    assert client.is_valid(first)


def test_c8_another_thread_waits_for_a_held_lock_and_can_release_it(
    stage: Stage,
) -> None:
    client = stage.client()
    held, _ = client.acquire("a")
    for _ in range(5):
        waiter = client.send("acquire", "a", "exclusive", -1)
        time.sleep(0.1)
        assert not client.has_answered(waiter)
        client.release(held)
        client.expect(waiter, "granted")
        held = waiter


def test_c7_idle_waiters_make_no_request_and_survive_lost_notices(stage: Stage) -> None:
    relay, holder = stage.relay(), stage.client()
    held = occupy(holder)
    client = stage.client(endpoints=relay.address, lease_ms=SHORT_LEASE_MS)
    keys = queue_up(stage.cluster, client)

    def is_quiet() -> bool:
        before = relay.answers.copy()
        renewals = before[RENEW_WAITS] + 2
        wait_until("two renewals", lambda: relay.answers[RENEW_WAITS] >= renewals)
        return all(relay.answers[c] == before[c] for c in (SUBMIT, LIST_WAITS))

    wait_until("the client only renews its lease", is_quiet)
    holder.pass_on(held, client, keys)


def test_c9_the_state_and_the_log_follow_an_outage(stage: Stage) -> None:
    client = stage.client()
    held, _ = client.acquire("a")
    assert client.state() == ("connected", 0)
    lines = len(client.logged())
    stage.cluster.kill()
    wait_until("disconnected", lambda: client.state() == ("disconnected", 0))
    wait_until("the outage is logged", lambda: len(client.logged()) > lines)
    lines = len(client.logged())
    stage.cluster.start()
    wait_until("connected", lambda: client.state() == ("connected", 0))
    wait_until("its end is logged", lambda: len(client.logged()) > lines)
    client.release(held)
    client.expect(client.send("close"), "closed")
    assert client.state() == ("closed", 0)


def test_c9_a_closed_client_leaves_no_socket_and_no_signal_handler(
    stage: Stage,
) -> None:
    client = stage.client()
    client.use("a", 1)
    assert client.sockets()
    client.expect(client.send("close"), "closed")
    assert kinds(client.ask(*WAITS["lock"](1000))) == {"closed"}
    wait_until(f"{client.sockets()} are closed", lambda: not client.sockets(), 10)
    client.process.terminate()
    # The JVM has its own handler, which exits with the status that a shell would report.
    assert client.process.wait(DEADLINE) in (-signal.SIGTERM, 128 + signal.SIGTERM)


def test_c10_a_setting_out_of_range_is_an_error(stage: Stage) -> None:
    day_ms = 24 * 3600 * 1000
    for client in (
        stage.client(lease_ms=1),
        stage.client(lease_ms=day_ms),
        stage.client(lock_delay_ms=day_ms),
    ):
        client.expect(0, "invalid")


def test_calls_endpoints_are_read_from_the_environment(stage: Stage) -> None:
    variables = {"LOCK_ENDPOINTS": stage.cluster.address}
    stage.client(endpoints="-", variables=variables).acquire("a")
    assert stage.cluster.holders("a")


def test_calls_a_lost_session_is_reported_and_replaced(stage: Stage) -> None:
    client = stage.client(lease_ms=SHORT_LEASE_MS)
    held, _ = client.acquire("a")
    client.process.send_signal(signal.SIGSTOP)
    wait_until("the session ends", lambda: not stage.cluster.sessions())
    client.process.send_signal(signal.SIGCONT)
    assert not client.is_valid(held)
    wait_until("a notice of the loss", lambda: client.state()[1] >= 1)
    client.acquire("b")
    assert not client.is_valid(held)


def test_calls_a_try_of_several_locks_takes_all_or_none(stage: Stage) -> None:
    client, other = stage.client(), stage.client()
    other.acquire("b")
    assert kinds(client.ask("all", 0, "a", "b")) == {"in-use"}
    wait_until("no part is held", lambda: not stage.cluster.holders("a"))
    assert len(client.expect(client.send("all", 0, "a", "c"), "granted")) == 2


def test_calls_the_maximum_hold_time_ends_the_acquisition_before_the_next_grant(
    stage: Stage,
) -> None:
    client = stage.client(lease_ms=20_000)
    held = client.send("hold", "a", 500)
    client.expect(held, "granted")
    stage.client().acquire("a")
    assert not client.is_valid(held)


def test_c10_a_maximum_hold_of_zero_is_rejected_before_any_wait(stage: Stage) -> None:
    stage.client().acquire("busy")
    client = stage.client()
    for name in ("free", "busy"):
        text = " ".join(client.expect(client.send("hold", name, 0), "error"))
        assert "hold" in text.lower(), text
    assert not stage.cluster.holders("free")


def test_calls_a_watch_is_exact_or_covers_a_prefix(stage: Stage) -> None:
    holder, client = stage.client(), stage.client()
    for name in ("job", "job/1", "other"):
        holder.acquire(name)
    assert client.ask("watch", "job", "exact") == ["watching", "job"]
    assert client.ask("watch", "job", "prefix") == ["watching", "job", "job/1"]
