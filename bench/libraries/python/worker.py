"""The worker program in Python for bench/run worker. It has one connection.

bench/comparison/src/workers/mod.rs describes its arguments and its output.
"""

from __future__ import annotations

import os
import random
import sys
import threading
from collections.abc import Callable
from typing import Any

NAMES = 2000


def on_plumeria(endpoints: list[str], reads_token: bool) -> Callable[[str], None]:
    """Returns a function that acquires and releases a lock."""
    import plumeria

    client = plumeria.Client(endpoints)

    def use(name: str) -> None:
        with client.lock(name) as held:
            if reads_token:
                _ = held.token

    return use


def on_redis_lock(endpoint: str) -> Callable[[str], None]:
    """The same with redis-py's lock, which asks again after 1 ms instead of 100 ms."""
    import redis

    client = redis.Redis.from_url(f"redis://{endpoint}")

    def use(name: str) -> None:
        with client.lock(name, timeout=60, sleep=0.001):
            pass

    return use


def on_valkey(endpoint: str, is_replicated: bool) -> Callable[[str], None]:
    """The commands of the Rust worker, on a bare connection of redis-py."""
    import redis

    pool = redis.ConnectionPool.from_url(f"redis://{endpoint}")
    # redis-py does not annotate the methods of a connection.
    connection: Any = pool.get_connection()
    wait, unread = [("WAITAOF", 1, 1, 10)] * is_replicated, 0

    def call(*commands: tuple[object, ...]) -> list[object]:
        nonlocal unread
        connection.send_packed_command(connection.pack_commands(commands))
        count, unread = unread + len(commands), 0
        return [connection.read_response() for _ in range(count)][-len(commands) :]

    def use(name: str) -> None:
        nonlocal unread
        value = random.getrandbits(63)
        while not (answers := call(("SET", name, value, "NX", "PX", 60000), *wait))[0]:
            pass
        while answers[-1] in ([0, 0], [1, 0]):
            answers = call(*wait)
        connection.send_command("DELIFEQ", name, value)
        unread = 1

    return use


def main() -> None:
    """Works until the input ends."""
    system, endpoints, work = sys.argv[1], sys.argv[2].split(","), sys.argv[4]
    if system == "plumeria":
        use = on_plumeria(endpoints, work == "token")
    elif system == "valkey-lock":
        use = on_redis_lock(endpoints[0])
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
        use(f"workers/{random.randrange(NAMES)}" if work == "names" else "workers/0")
        uses += 1


if __name__ == "__main__":
    main()
