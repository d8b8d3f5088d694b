"""Compares the latency of an acquire during and between the rounds of the scrub.

One caller acquires new locks through the HTTP service, which uses TLS to three members
with default settings. The members' metrics show when they scrub.
"""

import argparse
import math
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from clusters import MEMBERS, ask
from reservations import FILLERS, Caller, Scraped, fill, secure_service

# Keeps the preparation short on a slow machine.
FILL_MAX_S = 35
FILL_BATCH = 1000
WINDOW_S = 0.25
# A round's steps are 4 s apart, so every window in a round is at most this far from
# one.
STEP_DISTANCE_WINDOWS = 8
# Fewer samples say little about a 99th percentile.
SAMPLES_MIN = 2000


@dataclass
class Window:
    latencies_ms: list[float]
    # The members that finished a scrub step in this window.
    stepped: set[int]


def metric(cluster: Scraped, name: str) -> list[float]:
    """The metric's value on each member."""
    pages = [ask(at, b"GET /metrics HTTP/1.0\r\n\r\n") for at in cluster.metrics]
    return [float(page.split(f"\nplumeria_{name} ")[1].split()[0]) for page in pages]


def hold_locks(address: str, wanted: int) -> int:
    """Fills the log and the snapshot. Returns the number of locks that it acquired."""
    held, deadline = 0, time.monotonic() + FILL_MAX_S
    with ThreadPoolExecutor(FILLERS) as pool:
        while held < wanted and time.monotonic() < deadline:
            end = min(held + FILL_BATCH, wanted)
            parts = [range(held + first, end, FILLERS) for first in range(FILLERS)]
            list(pool.map(fill, [address] * FILLERS, parts))
            held = end
    return held


def measure(cluster: Scraped, caller: Caller, seconds: float) -> list[Window]:
    session = caller.ask("POST", "session?lease_ms=60000")["session"]
    windows: list[Window] = []
    before = metric(cluster, "scrubbed_bytes_total")
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        latencies_ms: list[float] = []
        window_end = time.monotonic() + WINDOW_S
        while (start := time.monotonic()) < window_end:
            lock = f"locks?name=new/{len(windows)}/{len(latencies_ms)}"
            caller.ask("POST", f"{lock}&wait=30s", session)
            latencies_ms.append((time.monotonic() - start) * 1000)
            caller.ask("DELETE", lock, session)
        caller.ask("PUT", "session", session)
        after = metric(cluster, "scrubbed_bytes_total")
        stepped = {m for m in range(MEMBERS) if after[m] > before[m]}
        # The first acquire may have been delayed by the scrape.
        windows.append(Window(latencies_ms[1:] or latencies_ms, stepped))
        before = after
    return windows


def summarize(label: str, windows: list[Window]) -> float:
    """Prints one row, and returns the p99 in ms."""
    times = sorted(ms for window in windows for ms in window.latencies_ms)
    if not times:
        print(f"{label:32} no acquires")
        return math.nan
    median, p99 = times[len(times) // 2], times[math.ceil(0.99 * len(times)) - 1]
    count = f"{len(times)} acquires{' (too few)' if len(times) < SAMPLES_MIN else ''}"
    print(f"{label:32} median {median:.3f} ms, p99 {p99:.3f} ms, {count}")
    return p99


def report(windows: list[Window]) -> None:
    during, between = [], []
    reach = STEP_DISTANCE_WINDOWS
    for index in range(reach, len(windows) - reach):
        near = windows[index - reach : index + reach + 1]
        scrubbing = {member for window in near for member in window.stepped}
        # A commit does not have to wait for a minority.
        if len(scrubbing) > MEMBERS // 2:
            during.append(windows[index])
        elif not scrubbing:
            between.append(windows[index])
    usual = summarize("no member is in a round", between)
    summarize("  first half, to show the noise", between[: len(between) // 2])
    summarize("  second half", between[len(between) // 2 :])
    scrubbed = summarize("a majority is in a round", during)
    summarize("  windows with a step", [w for w in during if w.stepped])
    summarize("  windows without a step", [w for w in during if not w.stepped])
    print(f"p99 during a round: {scrubbed / usual - 1:+.1%}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="has lock-server and lockctl")
    parser.add_argument("--data", type=Path, default="/var/tmp", help="is on a disk")
    parser.add_argument("--seconds", type=float, default=480, help="time to measure")
    parser.add_argument("--held", type=int, default=30_000, help="locks that stay held")
    options = parser.parse_args()
    cluster = Scraped(options.data, options.programs.resolve())
    with cluster, secure_service(cluster) as address:
        print(f"{hold_locks(address, options.held)} locks are held")
        report(measure(cluster, Caller(address), options.seconds))
        for name in ("log_bytes", "snapshot_last_bytes", "scrubbed_bytes_total"):
            print(f"{name}: {max(metric(cluster, name)) / 2**20:.1f} MiB")
        if any(metric(cluster, "scrub_findings_total")):
            raise RuntimeError("the scrub has reported damage")
        if any("cannot bypass" in log.read_text() for log in cluster.dir.glob("*.log")):
            raise RuntimeError("the scrub has read the page cache: change --data")


if __name__ == "__main__":
    main()
