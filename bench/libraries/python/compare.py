"""Compares the Python library with threading.Lock, the Rust client and redis-py.

Needs the installed package, and `lock-server` and `lockctl` in PATH, all built for
release. The rows for Redis need the package `redis` and `redis-server`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import shutil
import socket
import statistics
import subprocess
import sys
import threading
import time
import timeit
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

import plumeria
from plumeria.testing import Cluster

ROUNDS = 7
# Length of one measurement of an uncached lock in seconds.
DURATION_S = 0.5
# Calls in one measurement of a cached lock.
CALLS = 200_000

names = (f"bench/python/{number}" for number in itertools.count())


def loop_us(statement: str, calls: int, **variables: object) -> float:
    """Mean time of a statement in µs."""
    return timeit.timeit(statement, globals=variables, number=calls) / calls * 1e6


def new_name_us(make: Callable[[str], AbstractContextManager[object]]) -> float:
    """Median time of a `with` block for a name that was never used, in µs."""
    times: list[float] = []
    end = time.perf_counter() + DURATION_S
    while (started := time.perf_counter()) < end:
        with make(next(names)):
            pass
        times.append(time.perf_counter() - started)
    return statistics.median(times) * 1e6


async def async_new_name_us(endpoints: list[str]) -> float:
    """Like `new_name_us`, with asyncio."""
    times: list[float] = []
    async with plumeria.AsyncClient(endpoints) as client:
        await client.connect()
        end = time.perf_counter() + DURATION_S
        while (started := time.perf_counter()) < end:
            async with client.lock(next(names)):
                pass
            times.append(time.perf_counter() - started)
    return statistics.median(times) * 1e6


def rust_new_name_us(endpoints: list[str]) -> float:
    """Like `new_name_us`, with the Rust client."""
    command = ["lockctl", "bench", "--json", "--endpoints", ",".join(endpoints)]
    command += ["--clients=1", "--in-flight=1", f"--duration={DURATION_S * 1000:.0f}ms"]
    return float(json.loads(subprocess.check_output(command))["uncached_us"]["p50"])


@contextlib.contextmanager
def redis_rows() -> Iterator[dict[str, Callable[[], float]]]:
    """Starts one Redis server that writes nothing to disk."""
    try:
        import redis
    except ImportError:
        print("skipped: redis-py, because the package is missing", file=sys.stderr)
        yield {}
        return
    if shutil.which("redis-server") is None:
        print("skipped: redis-py, because redis-server is missing", file=sys.stderr)
        yield {}
        return
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            next(line for line in server.stdout if "Ready to accept" in line)
            client = redis.Redis("127.0.0.1", port)
            lock = client.lock("same", timeout=15)
            yield {
                "redis-py, one lock object": lambda: loop_us(
                    "with lock: pass", CALLS // 100, lock=lock
                ),
                "redis-py, a new name": lambda: new_name_us(
                    lambda name: client.lock(name, timeout=15)
                ),
            }
        finally:
            server.terminate()


def main() -> None:
    """Prints a table of medians. The rows take turns within each round."""
    with (
        Cluster(3) as cluster,
        plumeria.Client(cluster.endpoints) as client,
        redis_rows() as redis,
    ):
        endpoints, block = cluster.endpoints, "with lock: pass"
        rows: dict[str, Callable[[], float]] = {
            "`threading.Lock`": lambda: loop_us(block, CALLS, lock=threading.Lock()),
            "cached, one lock object": lambda: loop_us(
                block, CALLS, lock=client.lock("same")
            ),
            "cached, `client.lock(name)` each time": lambda: loop_us(
                "with client.lock('same'): pass", CALLS, client=client
            ),
            "Rust client, a new name": lambda: rust_new_name_us(endpoints),
            "`Client`, a new name": lambda: new_name_us(client.lock),
            "`AsyncClient`, a new name": lambda: asyncio.run(
                async_new_name_us(endpoints)
            ),
            **redis,
        }
        rounds = [{row: run() for row, run in rows.items()} for _ in range(ROUNDS)]
    print("| acquire and release | µs | ratio |\n|---|---:|---|")
    for row in rows:
        base = "Rust client, a new name" if "new name" in row else "`threading.Lock`"
        time_us = statistics.median(figures[row] for figures in rounds)
        ratio = statistics.median(figures[row] / figures[base] for figures in rounds)
        compared = "" if row == base else f"{ratio:,.2f} × {base.split(',')[0]}"
        print(f"| {row} | {time_us:.3g} | {compared} |")


if __name__ == "__main__":
    main()
