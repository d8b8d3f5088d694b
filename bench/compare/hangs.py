"""Measures how soon each library gets a lock after the primary has got SIGSTOP.

Each directory has lock-server, lockctl, holders-go, and the conformance drivers in
`drivers`. The directories take turns. The members use TLS.
"""

import argparse
import itertools
import random
import signal
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from cases import LIBRARIES
from clusters import spawn
from holders import Holders, SecurePlumeria
from report import markdown

CASES = ("new request", "queued waiter", "cached lock")
# Whether each measured client uses caching.
CACHES = ("false", "false", "false", "false", "true")
RENEWAL_S = 3
# A hang of up to 2 s would raise the members' election timeout, and slow the next
# failover.
HANG_MIN_S = 3
KEYS = itertools.count(1)

Driver = subprocess.Popen[str]


def acquire(driver: Driver, key: int, name: str) -> None:
    print("acquire", key, f"{name}-{key}", "exclusive", -1, file=driver.stdin)


def answered(driver: Driver, word: str = "granted") -> float:
    """Returns the time at which the next response arrives."""
    assert driver.stdout
    if word not in (line := driver.stdout.readline()):
        raise RuntimeError(f"expected {word}, got {line!r}")
    return time.monotonic()


def hang(cluster: SecurePlumeria, drivers: list[Driver]) -> list[float]:
    """The time in seconds for each case."""
    (new, waiter, asker, holder, idle), key = drivers, next(KEYS)
    for driver, name in ((new, "a"), (asker, "b"), (holder, "held"), (idle, "cached")):
        acquire(driver, key, name)
        answered(driver)
    print("release", key, file=idle.stdin)
    answered(idle, "released")
    acquire(waiter, key, "held")
    cluster.wait()
    # Let the other clients reconnect, and randomize the hang's timing relative to the
    # renewals.
    time.sleep(random.uniform(RENEWAL_S / 2, 3 * RENEWAL_S / 2))
    primary, began = cluster.members[cluster.primary], time.monotonic()
    primary.send_signal(signal.SIGSTOP)
    acquire(new, next(KEYS), "new")
    print("release", key, file=holder.stdin)
    print("acquire", next(KEYS), f"cached-{key} exclusive -1", file=asker.stdin)
    with ThreadPoolExecutor(len(CASES)) as pool:
        times = [at - began for at in pool.map(answered, (new, waiter, asker))]
    answered(holder, "released")
    time.sleep(max(0, began + HANG_MIN_S - time.monotonic()))
    primary.send_signal(signal.SIGCONT)
    return times


def measure(
    clusters: list[SecurePlumeria], language: str, rounds: int
) -> list[list[str]]:
    """One row for each cluster."""
    with ExitStack() as stack:

        def start(cluster: SecurePlumeria, cache: str) -> Driver:
            driver = str(cluster.programs / "drivers" / language.lower())
            endpoints = ",".join(cluster.for_clients(fails=False))
            command = [driver, endpoints, "bench", "15000", f"cache={cache}"]
            return spawn(stack, command, cluster.variables("worker"))

        drivers = {c: [start(c, it) for it in CACHES] for c in clusters}
        times = [{c: hang(c, drivers[c]) for c in clusters} for _ in range(rounds)]
    rows = []
    for cluster in clusters:
        cases = zip(*(each[cluster] for each in times), strict=True)
        cells = [f"{statistics.median(it):.2f} / {max(it):.2f}" for it in cases]
        rows.append([f"{language}, {cluster.name}", *cells])
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run hangs", description=__doc__)
    add = parser.add_argument
    add("folders", metavar="DIR", type=Path, nargs="+")
    add("--clients", type=int, default=250)
    add("--rounds", type=int, default=7)
    add("--libraries", default=",".join(LIBRARIES))
    options = parser.parse_args()
    with ExitStack() as stack:
        data = Path(tempfile.gettempdir())
        clusters = [SecurePlumeria(data, it.resolve()) for it in options.folders]
        for cluster in clusters:
            stack.enter_context(cluster)
            Holders(stack, cluster, "others", max(1, options.clients - len(CACHES)))
        rows = []
        for language in options.libraries.split(","):
            rows += measure(clusters, language, options.rounds)
    print(markdown(["median / worst, s", *CASES], rows))


if __name__ == "__main__":
    main()
