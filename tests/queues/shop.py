"""The guide's sample in Celery, or with QUEUE=dramatiq in Dramatiq.

`shop.py ORDER QUEUE_SECONDS COPIES` is one web request. With 0 copies, its enqueue
fails after it has stored one. The work waits while the file `slow-ORDER` exists, and
fails once if `fail-ORDER` does.
"""

import os
import sys
import time
from pathlib import Path
from typing import Any

import dramatiq
import psycopg
from celery import Celery, signals
from dramatiq.brokers.redis import RedisBroker

import plumeria
from harness import record, sample
from plumeria.sql import fenced

URL, SOCKET = os.environ["DATABASE_URL"], os.environ["BROKER_SOCKET"]
client = plumeria.Client(lease=float(os.environ["LEASE_SECONDS"]), strict=True)


def mark_wanted(db: psycopg.Connection, order: int) -> None:
    db.execute("INSERT INTO wanted VALUES (%s)", [order])


def is_wanted_and_not_done(held: plumeria.Held, order: int) -> bool:
    record("claimed" if held.claimed else "waited", order, held.token)
    with psycopg.connect(URL) as db, fenced(db, held):
        query = "SELECT 1 FROM wanted WHERE id = %s AND done = 0"
        return bool(db.execute(query, [order]).rowcount)


def ship(order: int) -> None:
    record("shipping", order)
    while Path(f"slow-{order}").exists():
        time.sleep(0.1)
    if Path(f"fail-{order}").exists():
        Path(f"fail-{order}").unlink()
        raise RuntimeError("the carrier is busy")


def mark_done(held: plumeria.Held, order: int) -> None:
    with psycopg.connect(URL) as db, fenced(db, held):
        db.execute("UPDATE wanted SET done = done + 1 WHERE id = %s", [order])


@signals.task_failure.connect
def record_failure(args: list[Any], **_: object) -> None:
    record("failed", args[0])


guide: dict[str, Any] = {**globals(), "__name__": "shop"}
exec(sample("python"), guide)
if os.environ.get("QUEUE") == "dramatiq":
    broker = RedisBroker(unix_socket_path=SOCKET)
    dramatiq.set_broker(broker)
    send = dramatiq.actor(guide["ship_order"]).send
else:
    celery = Celery("shop", broker=f"redis+socket://{SOCKET}")
    options = {"acks_late": True, "reject_on_worker_lost": True}
    send = celery.task(guide["ship_order"], **options).delay


def enqueue(order: int, ticket: str) -> None:
    for _ in range(int(sys.argv[3]) or 1):
        send(order, ticket)
    if sys.argv[3] == "0":
        raise RuntimeError("the enqueue has failed")


if __name__ == "__main__":
    guide.update(
        QUEUE_SECONDS=float(sys.argv[2]), enqueue=enqueue, db=psycopg.connect(URL)
    )
    guide["start_shipping"](int(sys.argv[1]))
