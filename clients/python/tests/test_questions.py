"""Who is blocking me, and who is using this semaphore?"""

import asyncio
import os
import pickle
import socket
import threading

import pytest
from support import until

import plumeria
from plumeria import LockTimeout, Party

WAIT = 0.5
FIRST = Party("first", socket.gethostname(), os.getpid())


def timeout_of(lock):
    with pytest.raises(LockTimeout) as raised, lock:
        pytest.fail("it was free")
    return raised.value


def timeout_with_holder(lock):
    """On a busy host, the lookup can time out."""
    errors = []
    until(lambda: errors.append(timeout_of(lock)) or errors[-1].holder)
    return errors[-1]


def test_a_timeout_names_the_holder_and_has_left_the_queue(client, other, name):
    with client.lock(name):
        error = timeout_with_holder(other.lock(name, timeout=WAIT))
        assert error.holder == pickle.loads(pickle.dumps(error)).holder == FIRST
        assert str(error).endswith(
            f"; the holder is first (host {FIRST.host}, pid {FIRST.pid})"
        )
        until(lambda: not client.inspect(name).waiters)


def test_a_set_names_the_lock_that_conflicts(client, other, name):
    free, compatible, busy = (f"{name}/{letter}" for letter in "abc")
    with client.lock(compatible, shared=True), client.lock(busy):
        wanted = other.lock_all([free, busy], shared=[compatible], timeout=WAIT)
        assert f"the holder of '{busy}' is first" in str(timeout_with_holder(wanted))


def test_a_semaphore_names_its_oldest_holder(client, other, name):
    with client.semaphore(name, 2), client.semaphore(name, 2):
        error = timeout_with_holder(other.semaphore(name, 2, timeout=WAIT))
    assert error.holder == FIRST
    assert "the holders include first" in str(error)


def test_errors_from_a_try_or_a_local_conflict_name_no_holder(client, other, name):
    with client.lock(name):
        assert timeout_of(other.lock(name, timeout=0)).holder is None
        local = []
        lock = client.lock(name, timeout=WAIT)
        thread = threading.Thread(target=lambda: local.append(timeout_of(lock)))
        thread.start()
        thread.join()
        assert local[0].holder is None


def test_a_line_break_in_a_client_name_stays_out_of_the_message(other, name):
    with plumeria.Client(name="a\nb") as holder, holder.lock(name):
        error = timeout_with_holder(other.lock(name, timeout=WAIT))
    assert error.holder.client == "a\nb"
    assert "the holder is a?b" in str(error)


def test_a_semaphore_lists_its_holders_and_waiters(client, other, name):
    async def inspect():
        async with plumeria.AsyncClient() as observer:
            return await observer.inspect_semaphore(name)

    def wait():
        with other.semaphore(name, 3, weight=3):
            pass

    assert client.inspect_semaphore(name) == plumeria.SemaphoreState(name)
    waiter = threading.Thread(target=wait)
    with client.semaphore(name, 3, weight=2) as permit, client.semaphore(name + "x", 1):
        waiter.start()
        until(lambda: client.inspect_semaphore(name).waiters)
        state = asyncio.run(inspect())
        who = (FIRST.client, FIRST.host, FIRST.pid)
        assert state.holders == (plumeria.PermitState(*who, 2, permit.token, 0),)
        (waiting,) = state.waiters
        assert (waiting.client, waiting.weight, waiting.slot) == ("second", 3, None)
    waiter.join()


def test_a_set_that_is_too_large_says_what_to_do(client):
    with pytest.raises(plumeria.InvalidArgument, match="one at a time in sorted order"):
        client.lock_all([str(number) for number in range(65)])
