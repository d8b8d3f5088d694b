"""Passing a lock to another client."""

import asyncio
import sqlite3
import weakref
from collections.abc import Callable

import pytest
from support import TIMEOUT, Script, in_thread, is_free, until

import plumeria
from plumeria import Client, InvalidArgument, LockLost, TicketSpent
from plumeria.sql import create_table, fenced

HOUR = 3600


def park(client: Client, name: str) -> str:
    with client.lock(name) as held:
        return held.transfer(within=HOUR)


def test_a_claimed_lock_can_fence_and_be_transferred_again(
    client: Client, other: Client, name: str
) -> None:
    db = sqlite3.connect(":memory:")
    create_table(db)
    with client.lock(name, cache=True) as sent:
        first = sent.transfer(within=HOUR)
        with pytest.raises(LockLost, match="transfer"), fenced(db, sent):
            pass
        with pytest.raises(LockLost, match="transfer"):
            sent.transfer(within=HOUR)
    assert not client.lock(name).acquire(blocking=False)
    assert first not in repr(other.claim(first))
    with other.claim(first) as held:
        with fenced(db, held):
            assert held.token > sent.token > 0
        with pytest.raises(TicketSpent) as spent, other.claim(first):
            pass
        second = held.transfer(within=HOUR)
    assert spent.value.name == name
    with client.claim(second, timeout=0) as last:
        assert last.token > held.token


def test_the_sender_can_cancel_inside_its_section(client: Client, name: str) -> None:
    with client.lock(name) as held, client.claim(held.transfer(within=HOUR)) as back:
        assert back.valid and not held.valid
    until(lambda: is_free(client, name))


def test_a_release_after_a_transfer_leaves_a_later_holder_alone(
    client: Client, name: str
) -> None:
    lock = client.lock(name)
    lock.acquire()
    lock.held.transfer(within=0.001)
    assert in_thread(lock.acquire).result(TIMEOUT)
    lock.release()
    assert lock.locked()
    lock.release()
    with pytest.raises(plumeria.NotHeld):
        lock.release()


def test_release_by_another_thread_is_ambiguous_after_a_transfer_and_a_reacquire(
    client: Client, name: str
) -> None:
    lock = client.lock(name)

    def use_twice() -> None:
        lock.acquire()
        lock.held.transfer(within=0.001)
        lock.acquire()

    in_thread(use_twice).result(TIMEOUT)
    with pytest.raises(plumeria.NotHeld, match="a separate lock object"):
        lock.release()
    assert lock.locked()


def test_a_transfer_needs_no_release(client: Client, name: str) -> None:
    lock = client.lock(name)
    lock.acquire()
    lock.held.transfer(within=HOUR)
    reference = weakref.ref(lock)
    del lock
    assert reference() is None


def test_a_rejected_transfer_keeps_the_lock(client: Client, name: str) -> None:
    def expect_rejection(held: plumeria.Held, cause: str, within: float = HOUR) -> None:
        with pytest.raises(InvalidArgument, match=cause):
            held.transfer(within)
        assert held.valid

    with client.rlock(name) as held:
        expect_rejection(held, "reentrant")
    with client.lock(name) as held:
        for within in (0, -1, HOUR + 1, float("nan"), float("inf")):
            expect_rejection(held, "within", within)
        with client.rlock(name):
            expect_rejection(held, "reentrant")
    with client.lock(name, shared=True) as held:
        expect_rejection(held, "shared")
    with client.lock_all([name, f"{name}/2"]) as locks:
        expect_rejection(locks[name], "set")
    job = client.run_once(
        f"{name}/job", lambda run: expect_rejection(run, "job"), period=HOUR
    )
    assert job.status == "ran"


def test_the_error_for_an_invalid_ticket_does_not_reveal_it(
    client: Client, name: str
) -> None:
    ticket = park(client, name)
    with pytest.raises(InvalidArgument, match="damaged"):
        client.claim(ticket[:-1])
    with pytest.raises(TypeError, match=r"^the ticket must be a str, not bytes$"):
        client.claim(ticket.encode())  # type: ignore[arg-type]


def test_one_of_several_tasks_claims_after_the_hook(name: str) -> None:
    async def main() -> None:
        flushed: list[plumeria.Revocation] = []
        async with plumeria.AsyncClient(on_revoke=flushed.append) as client:
            async with client.lock(name) as held:
                ticket = await held.transfer(within=HOUR)
            assert [lock.token for lock in flushed] == [held.token]

            async def work() -> bool:
                try:
                    async with client.claim(ticket) as claimed:
                        return claimed.valid
                except TicketSpent:
                    return False

            assert sum(await asyncio.gather(work(), work(), work())) == 1
            assert not await work()

    asyncio.run(main())


def test_forked_children_generate_different_secrets(
    script: Callable[[str], Script],
) -> None:
    program = script("""
        client = plumeria.Client()
        def park():
            with client.lock(NAME) as held:
                print(held.transfer(within=0.001))
        park()
        for _ in range(2):
            if os.fork() == 0:
                park()
                sys.exit()
            os.wait()
    """)
    assert len(set(program.finish())) == 3
