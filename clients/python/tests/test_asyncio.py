import asyncio
import os
import random
import time

import pytest
from support import TIMEOUT, force, in_thread, until

import plumeria


def run(test, **settings):
    async def main():
        async with plumeria.AsyncClient(**settings) as client:
            await asyncio.wait_for(test(client), TIMEOUT)

    asyncio.run(main())


def test_two_thousand_tasks_take_turns_with_few_descriptors(name):
    async def test(client):
        lock, counter, descriptors = client.lock(name), [0], []
        await client.connect()
        before = len(os.listdir("/dev/fd"))

        async def add():
            async with lock:
                seen = counter[0]
                await asyncio.sleep(0)
                counter[0] = seen + 1
                if seen == 0:
                    descriptors.append(len(os.listdir("/dev/fd")))

        await asyncio.gather(*(add() for _ in range(2000)))
        assert counter == [2000]
        assert descriptors[0] < before + 20

    run(test)


def test_a_cancelled_task_leaves_the_queue(other, name):
    async def test(client):
        with other.lock(name):
            waiter = asyncio.create_task(client.lock(name).acquire())
            while not (await client.inspect(name)).waiters:
                pass
            waiter.cancel()
            while (await client.inspect(name)).waiters:
                pass
            assert waiter.cancelled()

    run(test)


def test_a_task_that_is_cancelled_after_its_grant_frees_the_lock(other, name):
    async def test(client):
        with other.lock(name):
            waiter = asyncio.create_task(client.lock(name).acquire())
            while not (await client.inspect(name)).waiters:
                pass
        # The loop is blocked, so the task does not see its grant.
        until(lambda: [h.client for h in other.inspect(name).holders] == ["tasks"])
        waiter.cancel()
        await asyncio.wait([waiter])
        assert other.lock(name).acquire(timeout=TIMEOUT)

    run(test, name="tasks")


def test_cancellations_at_random_moments_leave_no_lock_behind(other, name):
    dice = random.Random(1)

    async def test(client):
        @client.lock(name, cache=False)
        async def work():
            await asyncio.sleep(0)

        for _ in range(200):
            task = asyncio.create_task(work())
            await asyncio.sleep(dice.uniform(0, 0.004))
            task.cancel()
            await asyncio.wait([task])
        assert other.lock(name).acquire(timeout=TIMEOUT)

    run(test)


def test_a_blocked_event_loop_keeps_its_lock(other, name):
    async def test(client):
        async with client.lock(name) as held:
            assert not other.lock(name).acquire(timeout=5)
            assert held.valid

    run(test, lease=3)


def test_a_task_learns_of_a_loss(name):
    async def test(client):
        with pytest.raises(plumeria.LockLost):
            async with client.lock(name) as held:
                lost = asyncio.create_task(held.wait_lost())
                await asyncio.to_thread(force, name)
                await lost

    run(test)


def test_tries_timeouts_sets_and_nested_sections(other, name):
    async def test(client):
        lock = client.lock(name, timeout=0.2)
        with other.lock(name):
            assert not await lock.acquire(blocking=False)
            with pytest.raises(plumeria.LockTimeout):
                async with lock:
                    pass
        assert await lock.acquire(timeout=-1) and lock.locked() and lock.held.valid
        lock.release()
        async with client.lock_all([name], shared=[name + "/b"]) as locks:
            assert [held.shared for held in locks.values()] == [False, True]
            with pytest.raises(plumeria.Deadlock):
                await client.lock(name).acquire()

    run(test)


def test_a_coroutine_hook_runs_in_each_loop_that_uses_the_client(other, name):
    flushed = []

    async def flush(revocation):
        await asyncio.sleep(0.05)
        flushed.append(revocation.token)

    def take():
        with other.lock(name):
            return list(flushed)

    client = plumeria.AsyncClient(on_revoke=flush)

    async def use():
        async with client.lock(name) as held:
            pass
        assert (await asyncio.to_thread(take))[-1:] == [held.token]

    for _ in range(2):
        asyncio.run(use())
    asyncio.run(client.close())


def test_a_hook_that_still_runs_keeps_a_second_one_from_starting(other, name):
    running, most = set(), [0]

    async def flush(revocation):
        running.add(revocation.name)
        most[0] = max(most[0], len(running))
        await asyncio.sleep(0.05)
        running.remove(revocation.name)

    async def test(client):
        names = [f"{name}/{number}" for number in range(4)]
        async with client.lock_all(names):
            pass
        await asyncio.wrap_future(in_thread(other.lock_all(names).acquire))
        assert most == [1]

    run(test, on_revoke=flush)


def test_a_follower_sees_the_value_after_a_cancelled_wait(name):
    async def test(client):
        watch = client.watch(name)
        assert (await anext(watch)).kind == "state"
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.05)
        async with client.lock(name) as held:
            await held.publish("here")
            time.sleep(0.05)
            events = [await anext(watch) for _ in range(2)]
        assert [(event.kind, event.lock.value) for event in events] == [
            ("granted", None),
            ("published", "here"),
        ]

    run(test)


def test_hooks_and_decorators_of_the_wrong_kind_are_refused(name):
    async def flush(revocation):
        pass

    with pytest.raises(TypeError, match="AsyncClient"):
        plumeria.Client(on_revoke=flush)
    with pytest.raises(TypeError, match="not a coroutine function"):
        plumeria.AsyncClient().lock(name)(print)
