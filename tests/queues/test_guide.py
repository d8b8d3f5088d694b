"""The guide's sample and its Node and Go versions, in five queues with retries."""

import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import psycopg
import pytest
from redis import Redis

from harness import (
    HERE,
    TIMEOUT_SECONDS,
    Processes,
    celery_worker,
    events,
    until,
)
from plumeria import Client
from servers import LockCluster

LEASE_SECONDS = 5
# Longer than the lease, and than the default search for a primary.
OUTAGE_SECONDS = 12
RETRYING = ("dramatiq", "pg-boss", "river")
JOB_TABLES = {"pg-boss": "pgboss.job", "river": "river_job"}
TWICE, FAILING, LATE, INTERRUPTED, IN_OUTAGE, REFUSED = range(1, 7)


def commands(queue: str) -> tuple[list[str], list[str]]:
    """Returns those of the sender and the worker."""
    python = [sys.executable, "-m"]
    if queue == "celery":
        return [*python, "shop"], celery_worker("shop", "info")
    if queue == "dramatiq":
        # Its log has the arguments of a failed job, and so a ticket.
        options = "shop:broker --processes 1 --threads 2 --log-file dramatiq.log"
        return [*python, "shop"], [*python, "dramatiq", *options.split()]
    if queue == "river":
        here = Path.cwd()
        build = ["go", "build", "-buildvcs=false"]
        subprocess.run([*build, f"-o={here}/shop"], cwd=HERE / "river", check=True)
        return ["./shop"], ["./shop"]
    code = re.sub(r"const QUEUE_MS = .*", "", (HERE / "shipping.mjs").read_text())
    Path("guide.mjs").write_text(code + "export { startShipping, shipOrder };")
    shutil.copy(HERE / "shop.mjs", ".")
    return ["node", "shop.mjs"], ["node", "shop.mjs"]


def count(kind: str, order: int) -> int:
    return sum(event.order == order for event in events(kind))


@pytest.mark.parametrize("queue", ["celery", "bullmq", *RETRYING])
def test_each_order_is_done_once_or_its_job_has_failed(
    queue: str,
    cluster: LockCluster,
    client: Client,
    processes: Processes,
    broker: Redis,
    db: psycopg.Connection,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("QUEUE", queue)
    monkeypatch.setenv("LEASE_SECONDS", str(LEASE_SECONDS))
    sender, worker = commands(queue)

    def request(
        order: int, within: float = 600, copies: int = 1, error: str = ""
    ) -> None:
        command = [*sender, str(order), str(within), str(copies)]
        ended = subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )
        assert bool(ended.returncode) == bool(error), ended.stderr
        assert error in ended.stderr

    def done() -> dict[int, int]:
        return dict(db.execute("SELECT id, done FROM wanted WHERE done > 0").fetchall())

    def holders(order: int) -> object:
        return client.inspect(f"orders/{order}").holders

    request(REFUSED, copies=0, error="the enqueue has failed")
    until("the ticket is cancelled", lambda: not holders(REFUSED))
    if queue in JOB_TABLES:
        assert not db.execute(f"SELECT 1 FROM {JOB_TABLES[queue]}").fetchall()
    request(TWICE, copies=2)
    request(TWICE, error="in use")
    Path(f"fail-{FAILING}").touch()
    request(FAILING)
    request(LATE, within=0.1)
    with client.lock(f"orders/{LATE}"):
        processes.start("worker", worker)
        until("the late job waits", lambda: client.inspect(f"orders/{LATE}").waiters)
    until("both deliveries have run", lambda: count("waited", TWICE) and LATE in done())

    Path(f"slow-{INTERRUPTED}").touch()
    request(INTERRUPTED)
    until("the work has begun", lambda: count("shipping", INTERRUPTED))
    processes.signal("worker", signal.SIGSTOP)
    request(IN_OUTAGE)
    for member in (1, 2):
        cluster.kill(member)
    processes.signal("worker", signal.SIGCONT)
    time.sleep(LEASE_SECONDS)
    Path(f"slow-{INTERRUPTED}").unlink()
    time.sleep(OUTAGE_SECONDS - LEASE_SECONDS)
    for member in (1, 2):
        cluster.start(member)

    failed = set() if queue in RETRYING else {FAILING, INTERRUPTED}
    expected = dict.fromkeys(set(range(TWICE, REFUSED)) - failed, 1)
    until("the work is done", lambda: done().keys() == expected.keys())
    until("failures are known", lambda: {it.order for it in events("failed")} == failed)
    until("all locks are free", lambda: not any(map(holders, range(TWICE, REFUSED))))
    assert done() == expected
    assert [count("claimed", it) for it in (TWICE, LATE, IN_OUTAGE)] == [1, 0, 1]
    assert [count("shipping", it) for it in (TWICE, REFUSED)] == [1, 0]
