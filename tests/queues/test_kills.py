"""The Celery sample while senders, workers and primaries are killed.

Each order has its own lock. A rival asks for it as soon as the sender holds it.
"""

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import cast

import psycopg
import pytest
from redis import Redis

from harness import TIMEOUT_SECONDS, Processes, celery_worker, events, record, until
from plumeria import Client
from servers import LockCluster

# A worker that dies before recording its claim keeps the lock for most of its 60 s
# lease, so no rival may acquire a lock without a recorded claim before this time.
WITHIN_SECONDS = 20
CLAIMS_PER_KILL = 200


def lockctl(command: str) -> str:
    """Returns the JSON, or nothing while the cluster is unavailable."""
    done = subprocess.run(["lockctl", "--json", command], stdout=subprocess.PIPE)
    return "" if done.returncode else done.stdout.decode()


def compete(client: Client, broker: Redis) -> None:
    """Starts a rival for each order, until it receives order 0."""

    def rival(order: int) -> None:
        record("asking", order)
        with client.lock(f"orders/{order}", timeout=TIMEOUT_SECONDS) as held:
            record("rival", order, held.token)

    with ThreadPoolExecutor(1000) as pool:
        while order := int(cast(list[bytes], broker.blpop(["rivals"]))[1]):
            pool.submit(rival, order)


def has_claims(count: int) -> bool:
    return len(events("claimed")) >= count


def kill_primary(cluster: LockCluster) -> bool:
    status = json.loads(lockctl("status") or "{}")
    if not status:
        return False
    cluster.kill(status["view"]["primary"])
    cluster.start(status["view"]["primary"])
    return True


# Its duration grows with --locks, and each of its waits has a deadline.
@pytest.mark.timeout(0)
def test_locks_are_transferred_despite_kills_and_duplicate_deliveries(
    pytestconfig: pytest.Config,
    cluster: LockCluster,
    client: Client,
    processes: Processes,
    broker: Redis,
    db: psycopg.Connection,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("LEASE_SECONDS", "60")
    locks: int = pytestconfig.getoption("locks")
    commands = {
        "sender": [sys.executable, "-m", "sender", str(WITHIN_SECONDS)],
        "worker": celery_worker("shop", "warning"),
    }
    rivals = threading.Thread(target=compete, args=(client, broker), daemon=True)
    rivals.start()
    for role, command in commands.items():
        processes.start(f"{role} 0", command)
        processes.start(f"{role} 1", command)
    kills = {"sender": 0, "worker": 0, "primary": 0}
    for claims in range(CLAIMS_PER_KILL, locks, CLAIMS_PER_KILL):
        until(f"{claims} claims", partial(has_claims, claims), pause=0.5)
        role = min(kills, key=kills.__getitem__)
        kills[role] += 1
        if role == "primary":
            until("a primary is killed", partial(kill_primary, cluster))
        else:
            processes.start(f"{role} {kills[role] % 2}", commands[role])
    until(f"{locks} claims", partial(has_claims, locks), pause=0.5)
    processes.kill("sender 0")
    processes.kill("sender 1")
    broker.rpush("rivals", 0)
    rivals.join()
    until("the queue is empty", lambda: broker.llen("celery") == 0)
    until("no lock is left", lambda: lockctl("locks") == "[]\n", pause=1)
    print(f"killed: {kills}; locks left: 0")
    check_events()
    assert not db.execute("SELECT id FROM wanted WHERE done > 1").fetchall()


def check_events() -> None:
    sent, parked, claimed, asking, rival = (
        {event.order: event for event in events(kind)}
        for kind in ["transferring", "parked", "claimed", "asking", "rival"]
    )
    assert rival.keys() == asking.keys(), "a rival has not got its lock"
    twice = len(events("claimed")) - len(claimed)
    unclaimed = parked.keys() - claimed.keys()
    early = [
        n for n in claimed if not sent[n].token < claimed[n].token < rival[n].token
    ]
    early += [n for n in unclaimed if rival[n].time < sent[n].time + WITHIN_SECONDS]
    contested = sum(asking[n].time < claimed[n].time for n in claimed)
    repeated = len(events("waited"))
    print(
        f"parked: {len(parked)}; claimed: {len(claimed)}; not claimed: {len(unclaimed)}"
    )
    print(f"repeated deliveries: {repeated}; rivals before the claim: {contested}")
    print(f"claimed twice: {twice}; rivals that got in early: {len(early)}")
    assert (twice, early) == (0, [])
    assert unclaimed and contested and repeated
