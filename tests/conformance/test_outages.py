"""Scenarios in which an outage outlasts a lease or a connect timeout."""

import re
import time

from cluster import wait_until
from driver import Driver, kinds
from relay import BEGIN_RUN, RENEW, RENEW_WAITS
from stage import SHORT_LEASE_MS, Stage
from test_transfers import HOUR_MS, park, send_claim

YEAR_MS = 366 * 24 * HOUR_MS


class Holder:
    """A client with a short lease, whose acquisitions have a grace period."""

    def __init__(self, stage: Stage, endpoints: str | None = None, **settings: object):
        self.client = stage.client(
            endpoints=endpoints, lease_ms=SHORT_LEASE_MS, **settings
        )
        # The token of each acquisition, by id.
        self.tokens: dict[int, int] = {}

    def take(self, *command: object, grace_ms: int = HOUR_MS) -> int:
        """Starts an acquisition, and returns its id."""
        self.client.expect(self.client.send("grace", grace_ms), "set")
        key = self.client.send(*command)
        self.tokens[key] = int(self.client.expect(key, "granted")[0])
        return key

    def lock(self, name: str, mode: str = "exclusive", grace_ms: int = HOUR_MS) -> int:
        return self.take("acquire", name, mode, -1, grace_ms=grace_ms)

    def block(self, name: str) -> int:
        return self.take("enter", name, "exclusive", -1)

    def witness(self) -> int:
        """An acquisition without a grace period. Its signal shows that the others are suspended."""
        return self.lock(f"witness/{self.client.process.pid}", grace_ms=0)

    def wait_for_signal(self, key: int) -> None:
        wait_until("the signal of a loss", lambda: self.client.has_signalled(key))

    def start_waiting(self, verb: str, *keys: int) -> None:
        for key in keys:
            self.client.send(verb, key=key)
        self.client.check_waits(*keys)

    def confirm(self, key: int) -> None:
        self.client.expect(self.client.send("confirm", key=key), "confirmed")

    def loss(self, key: int, *command: object) -> str:
        """Expects this command, or the pending one, to report a loss, and returns the message."""
        if command:
            self.client.send(*command, key=key)
        answer = self.client.answer(key)
        assert "lost" in kinds(answer), answer
        return " ".join(answer[2:])

    def check_stays_lost(self, key: int) -> None:
        self.wait_for_signal(key)
        assert not self.client.is_valid(key)
        self.loss(key, "confirm")


def clients_without_session(stage: Stage, *settings: dict) -> list[Driver]:
    """Some drivers connect before their first command, so their sessions are ended first."""
    clients = [stage.client(lease_ms=15_000, **each) for each in settings]
    eager = [client for client in clients if client.state()[0] != "idle"]
    for client in eager:
        stage.cluster.evict(client.process.pid, "--now")
    wait_until("the notices of the loss", lambda: all(it.state()[1] for it in eager))
    return clients


def test_l35_a_job_whose_period_ends_while_its_session_opens_does_not_wait(
    stage: Stage,
) -> None:
    relay = stage.relay()
    [client] = clients_without_session(stage, {"endpoints": relay.address})
    stage.client().acquire("report")
    relay.stalls_calls = True
    job = client.send("once", "report", 200)
    time.sleep(0.7)
    relay.stalls_calls = False
    client.expect(job, "skipped")
    # A call that waits until the holder has had the lock for 5 s polls 14 times.
    assert relay.answers[BEGIN_RUN] < 11


def test_c6_a_call_waits_for_a_primary_as_long_as_configured(stage: Stage) -> None:
    grace = {"grace_ms": HOUR_MS}
    plain, graced, hasty = clients_without_session(
        stage, {}, grace, grace | {"connect_timeout_ms": 2000}
    )
    connected = stage.client()
    ticket = park(connected)
    ending = connected.send("job", "ending", YEAR_MS)
    connected.expect(ending, "granted")
    connected.expect(connected.send("grace", HOUR_MS), "set")
    sender = stage.client(lease_ms=8000, **grace)
    passed = sender.acquire("passed")[0]

    stage.cluster.pause()
    sender.send("transfer", HOUR_MS, key=passed)
    connected.send("finish", key=ending)
    patient = [
        (plain, plain.send("acquire", "timed", "exclusive", HOUR_MS)),
        (plain, send_claim(plain, ticket)),
        (graced, graced.send("acquire", "graced", "exclusive", -1)),
        (graced, graced.send("permit", "graced", 1, 1, 0)),
        (graced, graced.send("job", "first", YEAR_MS)),
        (connected, connected.send("acquire", "tried", "exclusive", 0)),
        (connected, connected.send("job", "second", YEAR_MS)),
    ]
    impatient = [
        (hasty, hasty.send("acquire", "b", "exclusive", HOUR_MS)),
        (hasty, hasty.send("acquire", "c", "exclusive", -1)),
        (hasty, send_claim(hasty, ticket)),
        (graced, graced.send("acquire", "d", "exclusive", 1000)),
        (plain, plain.send("acquire", "e", "exclusive", -1)),
        (graced, graced.send("job", "stale", 2000)),
    ]
    for client, key in impatient:
        assert "unavailable" in kinds(client.answer(key))
    # A grace period does not lengthen this wait, which can be inside a fenced
    # transaction.
    sender.expect(passed, "unknown")
    # By now the default connect timeout has passed, and so has most of a first lease.
    time.sleep(1)
    stage.cluster.resume()

    for client, key in patient:
        client.expect(key, "granted")
        [left_ms] = client.expect(client.send("valid", key=key), "valid")
        assert int(left_ms) > 4000, "the lease is not fresh"
    connected.expect(ending, "finished")
    wait_until("a success", lambda: stage.cluster.outcome("ending") == "succeeded")


def test_c14_the_grace_period_restarts_and_its_expiry_is_signalled(
    stage: Stage,
) -> None:
    holder, grace_ms = Holder(stage), 5000
    client, witness = holder.client, holder.witness()
    longer = holder.lock("longer", grace_ms=grace_ms + 1000)
    manual = holder.lock("bare", grace_ms=grace_ms)
    block = client.send("block", "block", 0)
    client.expect(block, "entered")
    stage.cluster.pause()
    holder.wait_for_signal(witness)
    time.sleep(0.7)
    stage.cluster.resume()
    holder.confirm(manual)

    asked = time.monotonic()
    [left_ms] = client.expect(client.send("valid", key=manual), "valid")
    stage.cluster.pause()
    # The critical section only waits for its signal, and the driver makes no other call.
    client.expect(block, "left")
    assert time.monotonic() - asked > (int(left_ms) + grace_ms - 100) / 1000
    assert re.search(r"within its outage.?grace", holder.loss(longer, "confirm"), re.I)
    stage.cluster.resume()
    wait_until("the lock is free", lambda: not stage.cluster.holders("bare"))
    holder.check_stays_lost(manual)


def test_c14_each_kind_of_acquisition_keeps_its_token_through_an_outage(
    stage: Stage,
) -> None:
    holder, rival = Holder(stage), stage.client()
    client, ticket = holder.client, park(rival)
    locks = {
        "bare": holder.lock("bare"),
        "shared": holder.lock("shared", "shared"),
        "set": holder.take("all", -1, "set", "part"),
        "a": holder.take("claim", ticket.encode().hex()),
        "block": holder.block("block"),
        "job": holder.take("job", "job", YEAR_MS),
    }
    keys = [*locks.values(), holder.take("permit", "pool", 1, 1, -1)]
    witness = holder.witness()
    waiters = [
        (rival, rival.send("acquire", "set", "exclusive", -1)),
        (rival, rival.send("permit", "pool", 1, 1, -1)),
    ]
    wait_until("the rival waits", lambda: stage.cluster.waiters("set"))

    stage.cluster.pause()
    holder.wait_for_signal(witness)
    assert re.search(r"set outage.?grace", holder.loss(witness, "confirm"), re.I)
    for name in ("bare", "block"):
        waiters.append((client, client.send("acquire", name, "exclusive", -1)))
    for key in keys:
        assert not client.is_valid(key) and not client.has_signalled(key)
    holder.start_waiting("confirm", *keys)
    stage.cluster.resume()

    for key in keys:
        client.expect(key, "confirmed")
        assert client.is_valid(key) and not client.has_signalled(key)
    holder.check_stays_lost(witness)
    for name, key in locks.items():
        tokens = [party["token"] for party in stage.cluster.holders(name)]
        assert tokens == [holder.tokens[key]], name
    assert not any(each.has_answered(key) for each, key in waiters)
    for key in keys:
        client.finish(key)
    for each, key in waiters:
        assert int(each.expect(key, "granted")[0]) > max(holder.tokens.values())
    wait_until("a success", lambda: stage.cluster.outcome("job") == "succeeded")


def test_c14_work_that_ends_in_an_outage_succeeds_unless_it_saw_its_guard_invalid(
    stage: Stage,
) -> None:
    holder = Holder(stage)
    client, witness = holder.client, holder.witness()
    whole = [holder.block("block"), holder.take("job", "job", YEAR_MS)]
    halves = [holder.block("half"), holder.take("job", "half-job", YEAR_MS)]
    halves.append(holder.lock("half-bare"))
    released, passed, unfit = map(holder.lock, ["released", "passed", "unfit"])

    stage.cluster.kill()
    holder.wait_for_signal(witness)
    assert not any(client.is_valid(key) for key in [*halves, unfit])
    holder.loss(released, "finish")
    client.send("transfer", HOUR_MS, key=passed)
    holder.start_waiting("finish", *whole)
    starting = client.send("job", "starting", YEAR_MS)
    stage.cluster.start()

    for key in whole:
        client.expect(key, "finished")
    [ticket] = client.expect(passed, "ticket")
    client.expect(send_claim(client, ticket), "granted")
    client.expect(starting, "granted")
    client.finish(starting)
    for key in halves:
        wait_until("the guard is valid again", lambda it=key: client.is_valid(it))
        assert "may be incomplete" in holder.loss(key, "finish")
    assert "may be incomplete" in holder.loss(unfit, "transfer", HOUR_MS)
    for name in ("released", "half", "half-job", "half-bare"):
        wait_until(f"{name} is free", lambda it=name: not stage.cluster.holders(it))
    for name in ("job", "starting"):
        assert client.ask("job", name, YEAR_MS) == ["skipped"]
        wait_until(name, lambda it=name: stage.cluster.outcome(it) == "succeeded")
    wait_until("a lost run", lambda: stage.cluster.outcome("half-job") == "lost")
    holder.take("job", "half-job", YEAR_MS)


def test_c14_a_forced_release_ends_only_its_own_suspended_guard(stage: Stage) -> None:
    relay, rival = stage.relay(), stage.client()
    rival.use("other", 1)
    holder = Holder(stage, relay.address)
    client, witness = holder.client, holder.witness()
    forced = {"slow": holder.lock("slow"), "now": holder.lock("now")}
    forced["pool"] = holder.take("permit", "pool", 1, 1, -1)
    block, spared = holder.block("block"), holder.lock("spared")

    # The session survives, and the reply that ends the outage carries the notices.
    relay.is_cut_at = lambda call: call in (RENEW, RENEW_WAITS)
    holder.wait_for_signal(witness)
    holder.start_waiting("confirm", spared, *forced.values())
    client.send("finish", key=block)
    for name, key in (forced | {"block": block}).items():
        stage.cluster.force(name, holder.tokens[key], is_now=name != "slow")
    rival.acquire("now")
    relay.is_cut_at = lambda _: False

    client.expect(spared, "confirmed")
    holder.loss(block)
    for key in forced.values():
        assert re.search("force|operator", holder.loss(key))
        holder.check_stays_lost(key)
    rival.acquire("slow")
    client.finish(spared)


def test_c14_a_suspended_guard_is_lost_with_its_session(stage: Stage) -> None:
    relays, rival = [stage.relay() for _ in range(3)], stage.client()
    rival.use("other", 1)
    evicted, expired, ended = holders = [Holder(stage, it.address) for it in relays]
    witnesses = [holder.witness() for holder in holders]
    manual = [evicted.lock("evicted"), expired.lock("expired"), ended.lock("ended")]
    jobs = [it.take("job", f"job{n}", YEAR_MS) for n, it in enumerate(holders)]

    for relay in relays[::2]:
        relay.is_cut_at = lambda call: call in (RENEW, RENEW_WAITS)
    relays[1].stalls_calls = True
    for holder, witness, key, job in zip(holders, witnesses, manual, jobs, strict=True):
        holder.wait_for_signal(witness)
        holder.start_waiting("confirm", key)
        holder.client.send("finish", key=job)
    stage.cluster.evict(evicted.client.process.pid)
    stage.cluster.evict(ended.client.process.pid, "--now")
    rival.acquire("expired")
    assert not expired.client.has_answered(manual[1])
    for relay in relays[::2]:
        relay.is_cut_at = lambda _: False
    relays[1].stalls_calls = False

    for holder, key, job in zip(holders, manual, jobs, strict=True):
        assert re.search("session|operator", holder.loss(key))
        holder.loss(job)
        holder.lock(f"next/{key}")
        holder.check_stays_lost(key)
    rival.acquire("evicted")
    assert "succeeded" not in map(stage.cluster.outcome, ["job0", "job1", "job2"])


def test_c14_a_maximum_hold_and_a_close_end_a_suspension(stage: Stage) -> None:
    holder = Holder(stage)
    client, witness, manual = holder.client, holder.witness(), holder.lock("bare")
    limited = holder.take("hold", "limited", SHORT_LEASE_MS + 1000)
    stage.cluster.pause()
    holder.wait_for_signal(witness)
    holder.loss(limited, "confirm")
    holder.check_stays_lost(limited)

    assert not client.has_signalled(manual)
    holder.start_waiting("confirm", manual)
    client.send("close")
    assert kinds(client.answer(manual)) & {"lost", "closed"}
    holder.wait_for_signal(manual)


def test_c14_shared_holders_with_and_without_a_grace_period_are_lost_independently(
    stage: Stage,
) -> None:
    holder = Holder(stage, cache="true")
    client = holder.client
    kept, lost = holder.lock("a", "shared"), holder.lock("a", "shared", grace_ms=0)
    stage.cluster.pause()
    holder.wait_for_signal(lost)
    holder.start_waiting("confirm", kept)
    stage.cluster.resume()

    client.expect(kept, "confirmed")
    holder.check_stays_lost(lost)
    client.release(lost)
    joined = holder.lock("a", "shared", grace_ms=0)
    assert holder.tokens[joined] == holder.tokens[kept]
    client.finish(kept)
    client.finish(joined)
    wait_until("the lock is not cached", lambda: not stage.cluster.holders("a"))


def test_c14_a_grace_period_below_a_second_or_above_a_day_is_an_error(
    stage: Stage,
) -> None:
    client = stage.client(grace_ms=24 * HOUR_MS)
    ticket = park(client)
    client.expect(client.send("grace", 24 * HOUR_MS + 1), "set")
    for command in [
        ("acquire", "b", "exclusive", -1),
        ("enter", "b", "exclusive", -1),
        ("all", -1, "b", "c"),
        ("permit", "b", 1, 1, -1),
        ("job", "b", YEAR_MS),
        ("claim", ticket.encode().hex()),
    ]:
        answer = client.ask(*command)
        assert answer[0] == "error" and "grace" in " ".join(answer).lower(), answer
    client.expect(client.send("grace", 300), "set")
    assert client.ask("acquire", "b", "exclusive", -1)[0] == "error"
    client.expect(client.send("grace", 0), "set")
    client.expect(send_claim(client, ticket), "granted")
