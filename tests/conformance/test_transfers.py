"""Scenarios in which a holder passes the lock `a` to another process."""

import re
import time

from cluster import wait_until
from driver import Driver, kinds
from relay import AUXILIARY
from stage import Stage

HOUR_MS = 3_600_000
# Matches the end of a submission that contains one transfer or claim. The group
# captures the request itself.
NUMBER = rb"[\x80-\xff]*[\0-\x7f]"
TRANSFER = rb"(?s)(\x02\x01a%b\0)\x01%b\0.{16}%b\Z" % (NUMBER, NUMBER, NUMBER)
CLAIM = rb"(?s)(\0\x01a\x01)\x01%b\x01.{16}\Z" % NUMBER


def transfer(client: Driver, key: int, within_ms: int = HOUR_MS) -> str:
    return client.expect(client.send("transfer", within_ms, key=key), "ticket")[0]


def park(client: Driver, within_ms: int = HOUR_MS) -> str:
    return transfer(client, client.acquire("a")[0], within_ms)


def send_claim(client: Driver, ticket: str) -> int:
    return client.send("claim", ticket.encode().hex())


def claim(client: Driver, ticket: str) -> tuple[int, int]:
    """Returns the id and the token."""
    key = send_claim(client, ticket)
    return key, int(client.expect(key, "granted")[0])


def check_spent(client: Driver, ticket: str) -> None:
    client.expect(send_claim(client, ticket), "spent")


def error(client: Driver, key: int) -> str:
    return " ".join(client.expect(key, "error"))


def shows(text: str, ticket: str) -> bool:
    """Whether the text contains the part of the ticket that encodes the secret."""
    return ticket[28:46] in text


def check_passes_once(stage: Stage, client: Driver) -> None:
    key, token = client.acquire("a")
    ticket = transfer(client, key)
    assert re.fullmatch(r"\w[\w-]+", ticket, re.ASCII)
    assert not client.is_valid(key)
    client.release(key)
    assert stage.cluster.holders("a"), "the lock is free"
    worker = stage.client()
    for each in (client, worker):
        assert kinds(each.ask("acquire", "a", "exclusive", 0)) == {"in-use"}
    key, new_token = claim(worker, ticket)
    assert new_token > token
    worker.release(key)
    wait_until("the release", lambda: not stage.cluster.holders("a"))
    check_spent(client, ticket)
    assert not shows("".join(client.logged() + worker.logged()), ticket)


def test_c13_a_parked_lock_stays_held_until_claimed_and_is_claimed_only_once(
    stage: Stage,
) -> None:
    check_passes_once(stage, stage.client())


def check_catches(stage: Stage, request: bytes, failure: str) -> None:
    """The relay injects a bug: the client sends this request without its secret."""
    relay = stage.relay()
    relay.change_call = lambda body: re.sub(request, lambda it: it[1] + b"\0", body)
    try:
        check_passes_once(stage, stage.client(endpoints=relay.address))
    except AssertionError as caught:
        if failure not in str(caught):
            raise
    else:
        raise AssertionError("the scenario has missed the bug")


def test_c13_the_suite_catches_a_transfer_that_only_releases(stage: Stage) -> None:
    check_catches(stage, TRANSFER, "the lock is free")


def test_c13_the_suite_catches_a_claim_that_only_acquires(stage: Stage) -> None:
    check_catches(stage, CLAIM, "expected spent, got granted")


def test_c13_every_library_can_claim_a_ticket_from_this_library(stage: Stage) -> None:
    sender = stage.client()
    for driver in stage.all_drivers():
        key, token = sender.acquire("größe/🔒")
        worker = stage.client(driver=driver)
        key, new_token = claim(worker, transfer(sender, key))
        assert new_token > token
        worker.release(key)
        print(f"   {driver} has claimed a ticket", flush=True)


def test_c13_a_claim_overtakes_the_waiters_of_all_clients(stage: Stage) -> None:
    sender, worker = stage.client(cache="true"), stage.client()
    key, _ = sender.acquire("a")
    waiters = [(each, each.send("use", "a", 1, "token")) for each in (sender, worker)]
    wait_until("the worker waits", lambda: stage.cluster.waiters("a"))
    ticket = transfer(sender, key)
    wait_until("both wait", lambda: len(stage.cluster.waiters("a")) == 2)
    key, token = claim(worker, ticket)
    assert not any(client.has_answered(waiter) for client, waiter in waiters)
    worker.release(key)
    for client, waiter in waiters:
        assert int(client.expect(waiter, "used")[0]) > token


def test_c13_a_claim_overtakes_its_own_clients_waiting_lock_set(stage: Stage) -> None:
    client = stage.client()
    ticket = park(client)
    waiter = client.send("all", -1, "a", "b")
    wait_until("the set waits", lambda: stage.cluster.waiters("a"))
    key, token = claim(client, ticket)
    client.release(key)
    assert int(client.expect(waiter, "granted")[0]) > token


def test_c13_one_of_many_deliveries_gets_the_lock(stage: Stage) -> None:
    clients = [stage.client(cache="true") for _ in range(2)]
    clients[1].use("other", 1)
    ticket = park(clients[0])
    claims = [(client, send_claim(client, ticket)) for client in clients * 4]
    words = [client.answer(key)[0] for client, key in claims]
    assert sorted(words) == ["granted"] + ["spent"] * 7, words
    winner, key = claims[words.index("granted")]
    assert winner.is_valid(key)
    winner.release(key)
    check_spent(winner, ticket)


def test_c13_an_old_ticket_does_not_claim_a_later_transfer(stage: Stage) -> None:
    client = stage.client()
    first = park(client)
    key, token = claim(client, first)
    second = transfer(client, key)
    check_spent(client, first)
    assert claim(client, second)[1] > token


def test_c13_a_ticket_is_invalidated_by_its_deadline_or_a_forced_release(
    stage: Stage,
) -> None:
    client = stage.client()
    key, _ = client.acquire("a")
    began = time.monotonic()
    expired = transfer(client, key, 500)
    forced = park(client)
    assert time.monotonic() - began >= 0.5
    stage.cluster.force("a", stage.cluster.holders("a")[0]["token"])
    check_spent(client, expired)
    check_spent(client, forced)
    assert not stage.cluster.holders("a")


def test_c13_a_ticket_outlives_its_section_its_sender_and_a_restart(
    stage: Stage,
) -> None:
    sender = stage.client()
    key = sender.send("enter", "a", "exclusive", -1)
    sender.expect(key, "granted")
    answer = sender.ask("transfer", HOUR_MS, key=key)
    sender.release(key)
    ticket = park(sender) if answer == ["unsupported"] else answer[1]
    sender.expect(sender.send("close"), "closed")
    stage.cluster.kill()
    stage.cluster.start()
    claim(stage.client(), ticket)


def test_c13_the_hook_of_a_cached_lock_runs_before_its_transfer(stage: Stage) -> None:
    calls = stage.directory / "hook"
    client = stage.client(hook=calls)
    client.use("a", 3)
    ticket = park(client)
    assert calls.read_text() == "a\n"
    assert kinds(client.ask("acquire", "a", "exclusive", 0)) == {"in-use"}
    claim(client, ticket)


def test_c13_an_invalid_transfer_is_rejected_and_keeps_the_guard(stage: Stage) -> None:
    client = stage.client()
    for key, within_ms, cause in [
        (client.send("acquire", "a", "shared", -1), HOUR_MS, "exclusive"),
        (client.send("all", -1, "b", "c"), HOUR_MS, "exclusive"),
        (client.send("acquire", "d", "exclusive", -1), HOUR_MS + 1, ""),
        (client.send("acquire", "e", "exclusive", -1), 0, ""),
    ]:
        client.expect(key, "granted")
        answer = client.ask("transfer", within_ms, key=key)
        is_clear = answer[0] == "error" and cause in " ".join(answer)
        assert is_clear or answer == ["unsupported"], answer
        assert "(consumed)" in answer or client.is_valid(key)


def test_c13_a_transfer_that_the_cluster_refuses_releases_the_lock(
    stage: Stage,
) -> None:
    relay = stage.relay()
    # The relay changes the last byte of the duration to make it too long.
    relay.change_call = lambda body: re.sub(
        TRANSFER, lambda it: it[0][:-1] + b"\x7f", body
    )
    client = stage.client(endpoints=relay.address)
    error(client, client.send("transfer", HOUR_MS, key=client.acquire("a")[0]))
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))


def test_c13_the_error_for_a_wrong_ticket_names_the_cause(stage: Stage) -> None:
    client = stage.client()
    stranger = stage.client(endpoints=stage.new_cluster().start().address)
    ticket = park(client)
    for claimer, text, cause in [
        (client, " \n", "empty"),
        (client, f'"{ticket}"', "not a ticket"),
        (client, ticket[:-2], "damaged"),
        (client, f"{ticket[:50]}\n{ticket[50:]}", "damaged"),
        (stranger, ticket, "another cluster"),
    ]:
        message = error(claimer, send_claim(claimer, text))
        assert cause in message and not shows(message, ticket), message
    claim(client, f" \t{ticket}\r\n")


def client_that_loses_a_reply(stage: Stage) -> Driver:
    """This client's connection is cut just before the reply to its first transfer or
    claim.
    """
    relay = stage.relay()
    relay.is_cut_at = lambda call: call == AUXILIARY and relay.answers[AUXILIARY] == 1
    return stage.client(endpoints=relay.address)


def test_c13_a_request_whose_answer_is_lost_is_executed_once(stage: Stage) -> None:
    _, token = claim(
        client_that_loses_a_reply(stage), park(client_that_loses_a_reply(stage))
    )
    assert [holder["token"] for holder in stage.cluster.holders("a")] == [token]


def test_c13_an_unknown_outcome_carries_the_ticket_but_hides_it(stage: Stage) -> None:
    def dies_at(call: int) -> bool:
        if call == AUXILIARY:
            stage.cluster.kill()
        return call == AUXILIARY

    relay = stage.relay()
    relay.is_cut_at = dies_at
    client = stage.client(endpoints=relay.address, lease_ms=10_000)
    key, _ = client.acquire("a")
    ticket, *words = client.expect(client.send("transfer", HOUR_MS, key=key), "unknown")
    assert not shows("".join(words + client.logged()), ticket)
    client.kill()
    stage.cluster.start()
    claim(stage.client(), ticket)


def with_ticket(client: Driver, ticket: str, timeout_ms: int = -1) -> list[str]:
    """Acquires and releases `a`. Returns whether it was acquired through the ticket."""
    key = client.send("ticket", "a", timeout_ms, ticket)
    claimed = client.expect(key, "granted")[1:]
    client.release(key)
    return claimed


def test_c13_an_acquire_claims_a_valid_ticket_and_waits_with_a_spent_one(
    stage: Stage,
) -> None:
    sender, worker, rival = stage.client(), stage.client(), stage.client()
    ticket = park(sender)
    waiter = rival.send("acquire", "a", "exclusive", -1)
    wait_until("the rival waits", lambda: stage.cluster.waiters("a"))
    assert with_ticket(worker, ticket, 0) == ["true"]
    rival.expect(waiter, "granted")
    for timeout_ms in (0, 3000):
        answer = worker.ask("ticket", "a", timeout_ms, ticket)
        assert kinds(answer) == {"in-use"}, (timeout_ms, answer)
    retry = worker.send("ticket", "a", -1, ticket)
    wait_until("the retry waits", lambda: stage.cluster.waiters("a"))
    rival.release(waiter)
    assert worker.expect(retry, "granted")[1] == "false"


def test_c13_two_deliveries_with_a_ticket_get_the_lock_in_turn(stage: Stage) -> None:
    client = stage.client(cache="true")
    ticket = park(client)
    keys = [client.send("ticket", "a", -1, ticket) for _ in range(2)]
    wait_until("one has it", lambda: any(map(client.has_answered, keys)))
    first, second = sorted(keys, key=client.has_answered, reverse=True)
    assert client.expect(first, "granted")[1] == "true"
    assert not client.has_answered(second)
    client.release(first)
    assert client.expect(second, "granted")[1] == "false"


def test_c13_an_acquire_repeats_its_claim_until_the_transfer_arrives(
    stage: Stage,
) -> None:
    """The relay corrupts the secret of the first claim, as if that claim had arrived
    too early.
    """

    def spoil(body: bytes) -> bytes:
        if re.search(CLAIM, body) and not spoilt:
            spoilt.append(body)
            return body[:-1] + bytes([body[-1] ^ 1])
        return body

    spoilt: list[bytes] = []
    relay = stage.relay()
    relay.change_call = spoil
    worker = stage.client(endpoints=relay.address, lease_ms=10_000)
    assert with_ticket(worker, park(stage.client())) == ["true"] and spoilt


def test_c13_an_acquire_waits_with_the_ticket_of_an_earlier_cluster(
    stage: Stage,
) -> None:
    ticket = park(stage.client())
    later = stage.new_cluster().start()
    worker, rival = (stage.client(endpoints=later.address) for _ in range(2))
    assert with_ticket(worker, ticket, 0) == ["false"]
    key, _ = rival.acquire("a")
    retry = worker.send("ticket", "a", -1, ticket)
    wait_until("the retry waits", lambda: later.waiters("a"))
    rival.release(key)
    assert worker.expect(retry, "granted")[1] == "false"


def test_c13_an_acquire_with_a_wrong_ticket_fails(stage: Stage) -> None:
    client = stage.client()
    stranger = stage.client(endpoints=stage.new_cluster().start(name="west").address)
    ticket = park(client)
    for claimer, name, text, cause in [
        (client, "a", ticket[:-2], "damaged"),
        (client, "b", ticket, "another lock"),
        (stranger, "a", ticket, "another cluster"),
    ]:
        message = error(claimer, claimer.send("ticket", name, -1, text))
        assert cause in message and not shows(message, ticket), message
    assert with_ticket(client, ticket) == ["true"]


def test_c13_a_cancel_frees_only_the_lock_of_its_own_ticket(stage: Stage) -> None:
    client = stage.client(cache="true")
    first = park(client)
    assert client.ask("cancel", first) == ["cancelled", "true"]
    wait_until("the lock is free", lambda: not stage.cluster.holders("a"))
    second = park(client)
    assert client.ask("cancel", first) == ["cancelled", "false"]
    assert with_ticket(client, second) == ["true"]
