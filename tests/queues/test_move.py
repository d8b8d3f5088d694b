"""The migration from Redis, with old and new workers that are killed inside their
critical sections.

The work binds a socket, which fails while another live worker is in its critical
section.
"""

import sys
from pathlib import Path

import pytest
from redis import Redis

from harness import Processes, events, sample, until
from servers import LockCluster

PYTHON = """
import os, socket, sys, time
import plumeria, redis
from harness import record

client, order = plumeria.Client(lease=3), 42
r = redis.Redis(unix_socket_path=os.environ["BROKER_SOCKET"])

def ship(order):
    with socket.socket(socket.AF_UNIX) as presence:
        try:
            presence.bind("\\0" + os.environ["BROKER_SOCKET"])
        except OSError:
            record("overlap", order)
        record(sys.argv[1], order)
        if os.path.exists(f"kill-{sys.argv[1]}"):
            os.unlink(f"kill-{sys.argv[1]}")
            os.kill(os.getpid(), 9)
        time.sleep(0.3)

while True:
    try:
        exec(CODE)
    except redis.exceptions.LockNotOwnedError:
        pass
    time.sleep(0.15)
"""
NODE = """
import { appendFileSync, existsSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import Redis from 'ioredis';
import { connect } from 'plumeria';
import Redlock from 'redlock';

const [name, order, locks] = [process.argv[2], 42, await connect({ lease: 3000 })];
const redlock = new Redlock([new Redis(process.env.BROKER_SOCKET)], { retryCount: -1 });
const record = (kind) => appendFileSync(`${kind}.events`, '42 0 0\\n');

async function ship() {
  const presence = createServer().on('error', () => record('overlap'));
  presence.listen(`\\0${process.env.BROKER_SOCKET}`);
  record(name);
  if (existsSync(`kill-${name}`)) {
    rmSync(`kill-${name}`);
    process.kill(process.pid, 9);
  }
  await sleep(300);
  presence.close();
}

for (;;) {
  CODE
  await sleep(250);
}
"""
PLUMERIA, REDIS = 'client.lock("orders/42")', 'r.lock("orders/42", timeout=2)'


def start_workers(processes: Processes, old: str, new: str) -> dict[str, list[str]]:
    commands = {}
    for name, code in {"old": old, "new": new, "newer": new}.items():
        if code.startswith("await"):
            Path(f"{name}.mjs").write_text(NODE.replace("CODE", code))
            commands[name] = ["node", f"{name}.mjs", name]
        else:
            commands[name] = [
                sys.executable,
                "-c",
                PYTHON.replace("CODE", repr(code)),
                name,
            ]
        processes.start(name, commands[name])
    return commands


def kill_in_section(processes: Processes, name: str, command: list[str]) -> None:
    """Returns once the other new worker has done more work."""
    Path(f"kill-{name}").touch()
    until(f"{name} dies", lambda: processes.running[name].poll() is not None)
    blocks = len(events("newer"))
    until("the work goes on", lambda: len(events("newer")) > blocks)
    processes.start(name, command)


def python_sample() -> str:
    return sample("python", "coming-from-redis").replace("60", "2")


@pytest.mark.parametrize("library", ["redis-py", "node-redlock"])
def test_old_and_new_workers_never_overlap(
    library: str, cluster: LockCluster, processes: Processes, broker: Redis
) -> None:
    if library == "redis-py":
        new = python_sample()
        old = new.replace(f"{PLUMERIA}, ", "")
    else:
        new = sample("js", "coming-from-redis").replace("60_000", "2000")
        old = new.replace("locks.request('orders/42', () => ", "(")
    assert old != new
    commands = start_workers(processes, old, new)
    for name in ["new", "old", "new", "new"]:
        kill_in_section(processes, name, commands[name])
    assert not events("overlap")


def test_the_opposite_order_lets_two_workers_in(
    cluster: LockCluster, processes: Processes, broker: Redis
) -> None:
    wrong = python_sample().replace(f"{PLUMERIA}, {REDIS}", f"{REDIS}, {PLUMERIA}")
    old = wrong.replace(f", {PLUMERIA}", "")
    commands = start_workers(processes, old, wrong.replace("timeout=2", "timeout=1"))

    def overlaps() -> object:
        kill_in_section(processes, "new", commands["new"])
        return events("overlap")

    until("two workers overlap", overlaps)
