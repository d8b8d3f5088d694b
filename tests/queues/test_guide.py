"""The samples of the guide, in Celery and in BullMQ."""

import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from redis import Redis

from harness import (
    HERE,
    PATIENCE_SECONDS,
    Processes,
    celery_worker,
    events,
    sample,
    until,
)
from plumeria import Client


@dataclass
class Shop:
    sender: list[str]
    worker: list[str]
    processes: Processes
    client: Client

    def request(self, queue_seconds: float = 600, error: str = "") -> None:
        command = [*self.sender, "42", str(queue_seconds)]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=PATIENCE_SECONDS
        )
        assert bool(done.returncode) == bool(error), done.stderr
        assert error in done.stderr

    def work(self, claims: int, refusals: int) -> list[int]:
        """Runs a worker until all jobs have ended. Returns the tokens of the claims."""
        self.processes.start("worker", self.worker)

        def counts() -> tuple[int, int]:
            return len(events("claimed")), Path("log").read_text().count("too late")

        until("all jobs have run", lambda: sum(counts()) >= claims + refusals)
        self.wait_until_free()
        assert counts() == (claims, refusals)
        return [event.token for event in events("claimed")]

    def wait_until_free(self) -> None:
        until("the lock is free", lambda: not self.client.inspect("orders/42").holders)


@pytest.fixture(params=["celery", "bullmq"])
def shop(
    request: pytest.FixtureRequest, client: Client, processes: Processes, broker: Redis
) -> Shop:
    if request.param == "celery":
        return Shop(
            [sys.executable, "-m", "shop"],
            celery_worker("shop", "info"),
            processes,
            client,
        )
    code = re.sub(r"const \w+_MS = .*", "", sample("js"))
    Path("guide.mjs").write_text(code + "export { queue, startShipping, startWorker };")
    shutil.copy(HERE / "shop.mjs", ".")
    return Shop(["node", "shop.mjs"], ["node", "shop.mjs"], processes, client)


def test_the_lock_outlives_its_sender_and_one_delivery_gets_it(shop: Shop) -> None:
    shop.request()
    shop.request(error="LockTimeout")
    shop.work(claims=1, refusals=1)


def test_a_failed_enqueue_releases_the_lock(shop: Shop, broker: Redis) -> None:
    broker.config_set("maxmemory", 1)
    shop.request(error="maxmemory")
    shop.wait_until_free()


def test_retries_keep_the_lock_until_the_last_attempt(shop: Shop) -> None:
    Path("busy").touch()
    shop.request()
    record = "echo 42 $LOCK_TOKEN 0 > rival.events"
    shop.processes.start(
        "rival", ["lockctl", "run", "orders/42", "--", "sh", "-c", record]
    )
    until("the rival waits", lambda: shop.client.inspect("orders/42").waiters)
    first, second, third = shop.work(claims=3, refusals=3)
    assert first < second < third < events("rival")[0].token


def test_a_late_job_leaves_a_newer_lock_alone(shop: Shop) -> None:
    shop.request(queue_seconds=0.1)
    shop.wait_until_free()
    with shop.client.lock("orders/42") as held:
        ticket = held.transfer(within=600)
    shop.processes.start("worker", shop.worker)
    until("both are refused", lambda: Path("log").read_text().count("too late") == 2)
    with shop.client.claim(ticket):
        assert not events("claimed")
