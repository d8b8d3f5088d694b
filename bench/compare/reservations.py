"""Measures reservations through the HTTP service, which uses TLS to three members."""

import argparse
import http.client
import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from clusters import MEMBERS, Command, Plumeria, addresses, ask, http_service

RULES = '[[rule]]\nclient = "worker"\nmay = ["acquire", "list", "reserve"]\n'
TERM_S = 5
SCRAPE_INTERVAL_S = 15
FILLERS = 50


class Scraped(Plumeria):
    def __init__(self, data: Path, programs: Path) -> None:
        super().__init__(data, programs, secure=True)
        (self.dir / "rules.toml").write_text(RULES)
        self.metrics = addresses(MEMBERS)

    def command(self, member: int) -> Command:
        return [*super().command(member), f"--metrics-listen={self.metrics[member]}"]


def secure_service(cluster: Plumeria) -> AbstractContextManager[str]:
    lockctl, endpoints = cluster.programs / "lockctl", ",".join(cluster.endpoints)
    return http_service(lockctl, endpoints, cluster.variables("worker"))


class Caller:
    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=70)

    def ask(self, method: str, path: str, session: str = "") -> dict[str, Any]:
        self.connection.request(
            method, f"/v1/{path}", headers={"Lock-Session": session}
        )
        answer = self.connection.getresponse()
        body: dict[str, Any] = json.load(answer)
        if answer.status >= 300:
            raise RuntimeError(f"{method} {path}: {answer.status} {body}")
        return body

    def take(self, name: str, term: str, holder: str = "one") -> dict[str, Any]:
        return self.ask(
            "POST", f"reservations?name={name}&holder={holder}&for={term}&wait=30s"
        )


def latency(caller: Caller, rounds: int) -> None:
    """Alternates in blocks, because a session's release commits after the reply."""
    session = caller.ask("POST", "session?lease_ms=60000")["session"]

    def reserved() -> None:
        caller.ask("DELETE", f"reservations?id={caller.take('a', '30s')['id']}")

    def acquired() -> None:
        caller.ask("POST", "locks?name=b&wait=30s", session)
        caller.ask("DELETE", "locks?name=b", session)

    times: list[list[float]] = [[], []]
    for _ in range(rounds):
        for pair, found in zip((reserved, acquired), times, strict=True):
            for _ in range(50):
                start = time.monotonic()
                pair()
                found.append((time.monotonic() - start) * 1000)
    caller.ask("DELETE", "session", session)
    new, old = map(statistics.median, times)
    print(f"take and free: median {new:.3f} ms, with a session {old:.3f} ms")
    print(f"  ratio {new / old:.2f}")


def lateness(address: str, number: int) -> tuple[float, float]:
    """Delay of the next grant in s, from the reservation's response and request."""
    # Start the reservations at different points between two of the primary's ticks.
    time.sleep(number * 0.137)
    caller, sent = Caller(address), time.monotonic()
    caller.take(f"term/{number}", f"{TERM_S}s")
    answered = time.monotonic()
    held = caller.take(f"term/{number}", "1h", "next")
    start = time.monotonic() - TERM_S
    caller.ask("DELETE", f"reservations?id={held['id']}")
    return start - answered, start - sent


def fill(address: str, numbers: range) -> None:
    caller = Caller(address)
    for number in numbers:
        caller.take(f"many/{number}", "1h", f"holder-{number}")


def idle(cluster: Scraped, count: int, scrapes: int) -> None:
    cluster.wait()
    start, before_us = time.monotonic(), cluster.cpu_us()[cluster.primary]
    for _ in range(scrapes):
        page = ask(cluster.metrics[cluster.primary], b"GET /metrics HTTP/1.0\r\n\r\n")
        if f"plumeria_reservations {count}\n" not in page:
            raise RuntimeError(f"the primary does not report {count} reservations")
        time.sleep(SCRAPE_INTERVAL_S)
    used_s = (cluster.cpu_us()[cluster.primary] - before_us) / 1e6
    share = used_s / (time.monotonic() - start)
    print(f"{count} reservations: the primary uses {share:.2%} of a core")
    cluster.lockctl("run", "new", "--", "true").check_returncode()
    print("  a new session opens and gets a lock")


def measure(cluster: Scraped, address: str, quick: bool) -> None:
    latency(Caller(address), 2 if quick else 40)
    count = 500 if quick else 100_000
    with ThreadPoolExecutor(FILLERS) as pool:
        late = [
            s for pair in pool.map(lateness, [address] * 20, range(20)) for s in pair
        ]
        print(f"term of {TERM_S} s: {min(late):.3f} to {max(late):.3f} s late")
        parts = [range(first, count, FILLERS) for first in range(FILLERS)]
        list(pool.map(fill, [address] * FILLERS, parts))
    idle(cluster, count, 1 if quick else 3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "programs", type=Path, help="directory with lock-server and lockctl"
    )
    parser.add_argument(
        "--data", type=Path, default="/var/tmp", help="directory on a disk"
    )
    parser.add_argument("--quick", action="store_true", help="use small sizes")
    options = parser.parse_args()
    cluster = Scraped(options.data, options.programs.resolve())
    with cluster, secure_service(cluster) as address:
        measure(cluster, address, options.quick)


if __name__ == "__main__":
    main()
