"""The Python worker, which runs one task.

bench/compare/workers.py describes its arguments and its output.
"""

import itertools
import os
import sys
import time
from collections.abc import Callable


def on_plumeria(endpoints: str) -> Callable[[str], None]:
    """Returns a function that acquires and releases a lock."""
    import plumeria

    client = plumeria.Client(endpoints)

    def use(name: str) -> None:
        with client.lock(name):
            pass

    return use


def on_valkey(endpoints: str, waits: bool) -> Callable[[str], None]:
    """The same with redis-py's lock."""
    import redis

    client = redis.Redis.from_url(f"redis://{endpoints.split(',')[0]}")

    def use(name: str) -> None:
        with client.lock(name, timeout=15):
            # The pool has one connection, so this waits for the lock's write.
            while waits and client.waitaof(1, 1, 10) in ([0, 0], [0, 1], [1, 0]):
                pass

    return use


def main() -> None:
    """Runs until the end of the input."""
    system, endpoints, _, work = sys.argv[1:]
    if work == "features":
        import features

        features.serve(endpoints)
        return
    if system == "plumeria":
        use = on_plumeria(endpoints)
    else:
        use = on_valkey(endpoints, system == "valkey-waits")
    prefix, numbers = f"bench/{os.getpid()}-", itertools.count()

    def new() -> None:
        use(f"{prefix}{next(numbers)}")

    def cached() -> None:
        for _ in range(1000):
            use("bench/same")

    step = {"new": new, "cached": cached}[work]
    for line in sys.stdin:
        end, steps = int(line) / 1000, 0
        step()
        while time.time() < end:
            steps += 1
            step()
        print(steps, flush=True)


if __name__ == "__main__":
    main()
