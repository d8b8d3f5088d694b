"""The worker program in Python for bench/run worker. It has one connection.

bench/comparison/src/workers.rs describes its arguments and its output.
"""

from __future__ import annotations

import os
import random
import sys
import threading
from collections.abc import Callable

NAMES = 2000


def on_plumeria(endpoints: list[str]) -> Callable[[str], None]:
    """Returns a function that acquires and releases a lock."""
    import plumeria

    client = plumeria.Client(endpoints)

    def use(name: str) -> None:
        with client.lock(name):
            pass

    return use


def on_valkey(endpoint: str, is_replicated: bool) -> Callable[[str], None]:
    """The same with redis-py, which asks again after 1 ms instead of 100 ms."""
    import redis

    client = redis.Redis.from_url(f"redis://{endpoint}")

    def use(name: str) -> None:
        with client.lock(name, timeout=60, sleep=0.001):
            while is_replicated and client.waitaof(1, 1, 10) in ([0, 0], [1, 0]):
                pass

    return use


def main() -> None:
    """Works until the input ends."""
    system, endpoints = sys.argv[1], sys.argv[2].split(",")
    if system == "plumeria":
        use = on_plumeria(endpoints)
    else:
        use = on_valkey(endpoints[0], system == "valkey-replicated")
    use(f"workers/start/{os.getpid()}")
    uses = 0

    def report() -> None:
        for _ in sys.stdin:
            print(uses, flush=True)
        os._exit(0)

    threading.Thread(target=report, daemon=True).start()
    while True:
        use(f"workers/{random.randrange(NAMES)}")
        uses += 1


if __name__ == "__main__":
    main()
