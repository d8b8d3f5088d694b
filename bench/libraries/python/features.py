"""The steps of `bench/run features`. See bench/compare/feature_workers.py."""

import asyncio
import functools
import importlib
import os
import sys
import threading
import time
from collections.abc import Coroutine
from typing import Any

import plumeria
from plumeria.sql import fenced

PERMITS = 10_000
DAY_S = 86_400


class Steps:
    """Uses the blocking client, except in the steps with many tasks."""

    def __init__(self, endpoints: str) -> None:
        self.endpoints = endpoints
        self.client = plumeria.Client(endpoints)
        self.async_client = plumeria.AsyncClient(endpoints)
        self.loop = asyncio.new_event_loop()
        self.kept: list[object] = []
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    @functools.cached_property
    def database(self) -> Any:
        # The linter does not install this package.
        psycopg = importlib.import_module("psycopg")
        return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)

    def run(self, step: str, name: str, size: int) -> None:
        client = self.client
        names = (f"{name}/{index}" for index in range(size))
        match step:
            case "lock":
                with client.lock(name):
                    pass
            case "again":
                with client.lock(name, cache=False):
                    pass
            case "shared":
                with client.lock(name, shared=True, cache=False):
                    pass
            case "try":
                with client.lock(name, timeout=0):
                    pass
            case "busy":
                assert not client.lock(name).acquire(False), "a busy lock was granted"
            case "permit":
                with client.semaphore(name, PERMITS):
                    pass
            case "permits":
                self.concurrently([self.try_permit(name) for _ in range(size)])
            case "set":
                with client.lock_all(names):
                    pass
            case "lead":
                with client.lock(name) as held:
                    held.publish("address")
            case "once" | "skip":
                status = client.run_once(name, lambda _: None, period=DAY_S).status
                assert (status == "ran") == (step == "once"), f"the status is {status}"
            case "transfer":
                with client.lock(name) as held:
                    ticket = held.transfer(within=60)
                with client.claim(ticket):
                    pass
            case "fence":
                db = self.database
                with client.lock_all(names, cache=False) as locks:
                    with fenced(db, *locks.values()):
                        assert db.execute("UPDATE counter SET n = n + 1").rowcount == 1
            case "inspect":
                assert len(client.inspect(name).holders) == 1, "the holder is missing"
            case "list":
                watch = client.watch(f"{name}/", prefix=True)
                next(watch)
                assert len(watch.locks) == size, "the listing is incomplete"
            case "connect":
                with plumeria.Client(self.endpoints) as other:
                    other.connect()
            case "connect-hold":
                other = plumeria.Client(self.endpoints)
                lock = other.lock(name)
                lock.acquire()
                self.kept.append((other, lock))
            case "hold" | "hold-shared":
                lock = client.lock(name, shared=step == "hold-shared")
                lock.acquire()
                self.kept.append(lock)
            case "watch":
                self.concurrently([self.open_watch(each) for each in names])
            case _:
                raise ValueError(f"there is no step {step}")

    def concurrently(self, tasks: list[Coroutine[None, None, None]]) -> None:
        async def gather() -> None:
            await asyncio.gather(*tasks)

        asyncio.run_coroutine_threadsafe(gather(), self.loop).result()

    async def try_permit(self, name: str) -> None:
        async with self.async_client.semaphore(name, PERMITS, timeout=0):
            pass

    async def open_watch(self, name: str) -> None:
        watch = self.async_client.watch(name)
        await anext(watch)

        async def print_values() -> None:
            async for event in watch:
                if event.kind == "published" and event.lock:
                    print(event.lock.value, flush=True)

        self.kept.append(asyncio.create_task(print_values()))


def serve(endpoints: str) -> None:
    """Runs until the end of the input."""
    steps = Steps(endpoints)
    for step, pattern, size, ms in map(str.split, sys.stdin):
        began, count = time.monotonic_ns(), 0
        while count == 0 or time.monotonic_ns() - began < int(ms) * 1_000_000:
            steps.run(step, pattern.replace("*", str(count)), int(size))
            count += 1
        print((time.monotonic_ns() - began) // count, flush=True)
