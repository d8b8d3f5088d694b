"""Runs the commands of the fault campaign, which tests/README.md describes.

The arguments are the endpoints, the client's name and the lease in ms.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from collections.abc import Callable

import plumeria

endpoints, client_name, lease_ms = sys.argv[1:]
client = plumeria.Client(endpoints, name=client_name, lease=int(lease_ms) / 1000)
# The use under each id, and the function that ends it.
uses: dict[str, tuple[plumeria.Held | plumeria.Permit, Callable[[], None]]] = {}
output = threading.Lock()


def seconds(timeout_ms: str) -> float | None:
    return None if timeout_ms == "-1" else int(timeout_ms) / 1000


def acquire(key: str, name: str, mode: str, timeout_ms: str) -> str:
    lock = client.lock(name, shared=mode == "shared", timeout=seconds(timeout_ms))
    if not lock.acquire():
        return "timeout"
    held = lock.held
    assert held is not None
    uses[key] = (held, lock.release)
    return f"granted {held.token}"


def permit(key: str, name: str, limit: str, weight: str, timeout_ms: str) -> str:
    semaphore = client.semaphore(name, int(limit), weight=int(weight))
    if not semaphore.acquire(timeout=seconds(timeout_ms)):
        return "timeout"
    held = semaphore.held
    assert held is not None
    uses[key] = (held, semaphore.release)
    return f"granted {held.token} {held.slot}"


def valid(key: str) -> str:
    return f"valid {int(uses[key][0].valid_for * 1000)}"


def release(key: str) -> str:
    with contextlib.suppress(plumeria.LockLost):
        uses.pop(key)[1]()
    return "released"


def once(_key: str, name: str, period_ms: str) -> str:
    runs: list[plumeria.Run] = []
    try:
        client.run_once(name, runs.append, period=int(period_ms) / 1000)
    except plumeria.LockLost:
        if not runs:
            raise
    if not runs:
        return "skipped"
    return f"started {round(runs[0].period_start.timestamp() * 1000)}"


COMMANDS: dict[str, Callable[..., str]] = {
    command.__name__: command for command in (acquire, permit, valid, release, once)
}


def serve(command: str, key: str, *words: str) -> None:
    try:
        answer = COMMANDS[command](key, *words)
    except (plumeria.LockLost, plumeria.Unavailable) as error:
        answer = f"lost {error}"
    except Exception as error:
        answer = f"error {error!r}"
    with output:
        print(key, *answer.split(), flush=True)


for line in sys.stdin:
    threading.Thread(target=serve, args=line.split(), daemon=True).start()
with output:
    with contextlib.suppress(plumeria.PlumeriaError):
        client.close()
    # Open commands must not answer any more.
    os._exit(0)
