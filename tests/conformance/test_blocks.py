"""Scenarios in which a critical section outlives its lease or fails."""

import signal

from cluster import wait_until
from driver import Driver, kinds
from stage import SHORT_LEASE_MS, Stage


class Block:
    """A critical section running under lock `a`, in a new client."""

    def __init__(self, stage: Stage, *max_hold_ms: int, **settings: object):
        self.cluster = stage.cluster
        self.client = stage.client(lease_ms=SHORT_LEASE_MS, **settings)
        self.key = self.client.send("enter", "a", "exclusive", -1, *max_hold_ms)
        self.token = int(self.client.expect(self.key, "granted")[0])

    def lose_lease(self) -> Block:
        """The cluster hangs for one lease. Service time stops meanwhile, so the session survives."""
        witness, _ = self.client.acquire("witness")
        self.cluster.pause()
        wait_until("the lease ends", lambda: not self.client.is_valid(witness))
        self.cluster.resume()
        wait_until("a bare guard ends", lambda: not self.cluster.holders("witness"))
        assert self.client.state()[1] == 0, "the session is lost"
        return self

    def lose_session(self) -> Block:
        self.client.process.send_signal(signal.SIGSTOP)
        wait_until("the session ends", lambda: not self.cluster.holders("a"))
        self.client.process.send_signal(signal.SIGCONT)
        wait_until("a notice of the loss", lambda: self.client.state()[1] >= 1)
        self.client.use("other", 1)
        return self

    def check_excludes_other_sections(self) -> None:
        for mode, timeout_ms in [("exclusive", 0), ("exclusive", 300), ("shared", 0)]:
            assert kinds(self.client.ask("enter", "a", mode, timeout_ms)) == {"in-use"}
        assert self.client.ask("once", "a", 86_400_000) == ["skipped"]
        wait_until("a warning", lambda: self.client.has_logged("still running"))

    def check_release_grants_waiter(self, client: Driver, waiter: int) -> None:
        assert not client.has_answered(waiter)
        self.client.release(self.key)
        assert int(client.expect(waiter, "granted")[0]) > self.token
        client.release(waiter)


def test_c11_a_lock_stays_held_while_a_section_that_lost_its_lease_runs(
    stage: Stage,
) -> None:
    other = stage.client()
    other.use("other", 1)
    block = Block(stage)
    waiter = other.send("acquire", "a", "exclusive", -1)
    wait_until("the other client waits", lambda: stage.cluster.waiters("a"))
    block.lose_lease().check_excludes_other_sections()
    assert not block.client.is_valid(block.key)
    assert [holder["token"] for holder in stage.cluster.holders("a")] == [block.token]
    block.check_release_grants_waiter(other, waiter)


def test_c11_sections_exclude_each_other_after_their_session_has_ended(
    stage: Stage,
) -> None:
    block = Block(stage).lose_session()
    client = block.client
    block.check_excludes_other_sections()
    block.check_release_grants_waiter(
        client, client.send("enter", "a", "exclusive", -1)
    )
    client.expect(client.send("once", "a", 86_400_000), "started")


def test_c11_close_ends_a_wait_behind_a_section_of_an_old_session(
    stage: Stage,
) -> None:
    client = Block(stage, cache="true").lose_session().client
    client.release(client.acquire("a")[0])
    client.check_waits(waiter := client.send("enter", "a", "shared", -1))
    client.send("close")
    assert kinds(client.answer(waiter)) == {"closed"}


def test_c11_a_section_already_waiting_before_the_loss_is_logged(stage: Stage) -> None:
    block = Block(stage, hook=(calls := stage.directory / "hook"))
    calls.touch()
    waiter = block.client.send("enter", "a", "exclusive", -1)
    block.lose_lease()
    wait_until("a warning", lambda: block.client.has_logged("still running"))
    assert "a" not in calls.read_text().split()
    block.check_release_grants_waiter(block.client, waiter)


def test_c11_a_manual_acquire_bypasses_a_stale_section_with_a_new_token(
    stage: Stage,
) -> None:
    block = Block(stage).lose_lease()
    held, token = block.client.acquire("a")
    assert token > block.token
    wait_until("a warning", lambda: block.client.has_logged("may overlap with the"))
    block.client.release(held)
    block.check_excludes_other_sections()


def test_c11_a_nested_section_bypasses_a_stale_section_with_a_new_token(
    stage: Stage,
) -> None:
    block = Block(stage).lose_lease()
    client = block.client
    [token] = client.expect(client.send("nest", key=block.key), "nested")
    assert int(token) > block.token


def test_c11_a_forced_release_frees_the_lock_of_a_stale_section(stage: Stage) -> None:
    block = Block(stage).lose_lease()
    stage.cluster.force("a", block.token)
    assert block.client.use("a", 1, "token")[0] > block.token


def test_c11_the_maximum_hold_time_frees_the_lock_of_a_stale_section(
    stage: Stage,
) -> None:
    block = Block(stage, 2 * SHORT_LEASE_MS).lose_lease()
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))
    assert block.client.use("a", 1, "token")[0] > block.token


def test_c11_close_abandons_a_stale_section_as_a_crash_would(stage: Stage) -> None:
    client = Block(stage, lock_delay_ms=60_000).lose_lease().client
    waiter, close = client.send("enter", "a", "exclusive", -1), client.send("close")
    assert kinds(client.answer(waiter)) == {"closed"}
    client.answer(close)
    assert kinds(stage.client().ask("acquire", "a", "exclusive", 0)) == {"in-use"}


def test_c12_a_failed_section_releases_its_lock_and_leaves_the_client_usable(
    stage: Stage,
) -> None:
    client = stage.client()
    held, _ = client.acquire("b")
    for key in [client.send("throw", "a") for _ in range(20)]:
        client.expect(key, "thrown")
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))
    client.use("a", 1)
    assert client.is_valid(held)
