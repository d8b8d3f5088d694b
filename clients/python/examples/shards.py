"""Shares shards among all running copies of this program. See docs/guides/shards.md."""

import asyncio
import contextlib
import logging
import os
import random
import signal
from collections.abc import Coroutine

import plumeria

PREFIX = "crawler/"
WORKERS = f"{PREFIX}workers"
SHARDS = [f"{PREFIX}shards/{n}" for n in range(int(os.environ.get("SHARDS", "12")))]


async def work(shard: str, held: plumeria.AsyncHeld) -> None:
    """Replace this with your own work, and fence its writes with `held`."""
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
        task = tasks.create_task(run)
        await held.wait_lost()
        task.cancel()


async def own(client: plumeria.AsyncClient, shard: str) -> None:
    """Ends at once if another worker was faster."""
    with contextlib.suppress(
        plumeria.LockTimeout, plumeria.LockLost, plumeria.Unavailable
    ):
        async with client.lock(shard, timeout=0, cache=False) as held:
            await until_lost(held, work(shard, held))


def share_of(token: int, workers: plumeria.LockState | None) -> int:
    """Older workers get the remainder, so a newcomer raises no other worker's share."""
    tokens = sorted(holder.token for holder in workers.holders) if workers else []
    if token not in tokens:
        return 0
    each, remainder = divmod(len(SHARDS), len(tokens))
    return each + (tokens.index(token) < remainder)


async def balance(client: plumeria.AsyncClient, token: int) -> None:
    watch = client.watch(PREFIX, prefix=True)
    owned: dict[str, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.25):
                    async for _ in watch:
                        pass

            owned = {shard: task for shard, task in owned.items() if not task.done()}
            share = share_of(token, watch.locks.get(WORKERS))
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
                await until_lost(me, balance(client, me.token))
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
