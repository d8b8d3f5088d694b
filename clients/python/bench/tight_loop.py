"""Compares a cached lock in a tight loop between two builds of the package.

    python bench/tight_loop.py OLD NEW

Each argument is a folder that contains the package `plumeria`, as
`pip install --target FOLDER WHEEL` makes it. Both use their default settings and read
no token. Needs `lock-server` in PATH. The figures are CPU times of the whole process.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys

# Runs in a process of its own for each build and round. It prints µs for each form.
PROGRAM = """
import asyncio, json, sys, time, plumeria
calls = int(sys.argv[1])

def block(client):
    lock = client.lock("bench/block")
    for _ in range(calls):
        with lock:
            pass

def new_object(client):
    for _ in range(calls):
        with client.lock("bench/object"):
            pass

def acquire(client):
    lock = client.lock("bench/acquire")
    for _ in range(calls):
        lock.acquire()
        lock.release()

async def async_block(client):
    lock = client.lock("bench/async")
    for _ in range(calls):
        async with lock:
            pass

def measure(loop):
    loop()
    started = time.process_time()
    loop()
    return (time.process_time() - started) / calls * 1e6

client, async_client = plumeria.Client(), plumeria.AsyncClient()
print(json.dumps({
    "`with lock`": measure(lambda: block(client)),
    "`with client.lock(name)`": measure(lambda: new_object(client)),
    "`acquire` and `release`": measure(lambda: acquire(client)),
    "`async with lock`": measure(lambda: asyncio.run(async_block(async_client))),
}))
"""


def measure(folder: str, endpoints: str, calls: int) -> dict[str, float]:
    """Time of one use in µs, for each form."""
    command = [sys.executable, "-c", PROGRAM, str(calls)]
    variables = {**os.environ, "LOCK_ENDPOINTS": endpoints}
    # With -c, Python imports from the working directory first.
    return dict(json.loads(subprocess.check_output(command, cwd=folder, env=variables)))


def main() -> None:
    """Prints a table of medians. The builds take turns."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old")
    parser.add_argument("new")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--calls", type=int, default=200_000)
    options = parser.parse_args()
    for folder in (options.old, options.new):
        if not os.path.isdir(os.path.join(folder, "plumeria")):
            parser.error(f"{folder} does not contain the package plumeria")
    command = ["lock-server", "dev", "--base-port=0", "--replicas=1", "--control"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as cluster:
        assert cluster.stdout is not None
        endpoints = cluster.stdout.readline().strip()
        if not endpoints:
            sys.exit("the cluster did not start")
        rounds = [
            [measure(it, endpoints, options.calls) for it in (options.old, options.new)]
            for _ in range(options.rounds)
        ]
    print("| form | old, µs | new, µs | ratio |\n|---|---:|---:|---:|")
    for form in rounds[0][0]:
        old_us = statistics.median(old[form] for old, _ in rounds)
        new_us = statistics.median(new[form] for _, new in rounds)
        ratio = statistics.median(new[form] / old[form] for old, new in rounds)
        print(f"| {form} | {old_us:.3g} | {new_us:.3g} | {ratio:.2f} |")


if __name__ == "__main__":
    main()
