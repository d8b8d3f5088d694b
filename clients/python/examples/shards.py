"""Shares shards among all running copies of this program. See docs/guides/shards.md."""

import asyncio
import contextlib
import logging
import random
import signal
from collections.abc import Coroutine

import plumeria

PREFIX = "crawler/"
WORKERS = f"{PREFIX}workers"
SHARDS = [f"{PREFIX}shards/{n}" for n in range(12)]


async def work(shard: str, held: plumeria.AsyncHeld) -> None:
    """Your own work, which runs until it is cancelled. Fence it with `held`."""
    logging.info("starts %s with token %d", shard, held.token)
    try:
        await asyncio.Event().wait()
    finally:
        logging.info("stops %s", shard)


async def until_lost(
    held: plumeria.AsyncHeld, run: Coroutine[None, None, None]
) -> None:
    """After a loss or a cancellation, this waits until `run` has stopped."""
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(run)
        await held.wait_lost()
        held.check()  # Raises LockLost, so the group cancels `run`, and only once.


async def own(client: plumeria.AsyncClient, shard: str) -> None:
    try:
        async with client.lock(shard, timeout=0, cache=False) as held:
            await until_lost(held, work(shard, held))
    except plumeria.LockTimeout:
        pass  # Another worker was faster. An error of `work` would come in a group.
    except Exception:
        logging.exception("%s has stopped", shard)


def share_of(own_id: str, workers: plumeria.LockState | None) -> int:
    """Older workers get the remainder, so a newcomer raises no other worker's share."""
    ids = [holder.value for holder in workers.holders] if workers else []
    if own_id not in ids:
        return 0
    each, remainder = divmod(len(SHARDS), len(ids))
    return each + (ids.index(own_id) < remainder)


async def balance(client: plumeria.AsyncClient, own_id: str) -> None:
    watch = client.watch(PREFIX, prefix=True)
    owned: dict[str, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            await asyncio.sleep(0.1)
            # Catch up first, or we would try shards that others have already taken.
            with contextlib.suppress(TimeoutError):
                while True:
                    await asyncio.wait_for(anext(watch), 0.15)

            owned = {shard: task for shard, task in owned.items() if not task.done()}
            share = share_of(own_id, watch.locks.get(WORKERS))
            while len(owned) > share:
                _, task = owned.popitem()
                task.cancel()
            free = [it for it in SHARDS if it not in watch.locks and it not in owned]
            random.shuffle(free)
            for shard in free[: share - len(owned)]:
                owned[shard] = tasks.create_task(own(client, shard))


async def take_part(client: plumeria.AsyncClient) -> None:
    while True:
        with contextlib.suppress(plumeria.LockLost, plumeria.Unavailable):
            async with client.lock(WORKERS, shared=True, cache=False) as me:
                own_id = random.randbytes(8).hex()
                await me.publish(own_id)
                await until_lost(me, balance(client, own_id))
        await asyncio.sleep(1)


async def main() -> None:
    async with plumeria.AsyncClient() as client:
        worker = asyncio.create_task(take_part(client))
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, worker.cancel)
        with contextlib.suppress(asyncio.CancelledError):
            await worker


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(process)d %(message)s")
    asyncio.run(main())
