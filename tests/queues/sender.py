"""Submits orders one after another, using the guide's Celery sample."""

import contextlib
import sys
import time
from typing import cast

import psycopg
from redis import Redis

import plumeria
import shop
from harness import record

QUEUED_JOBS_MAX = 20

broker = Redis(unix_socket_path=shop.SOCKET)


def mark_wanted(db: psycopg.Connection, order: int) -> None:
    shop.mark_wanted(db, order)
    query = "SELECT seen FROM plumeria_fences WHERE name = %s"
    ((token,),) = db.execute(query, [f"orders/{order}"])
    broker.rpush("rivals", order)
    record("transferring", order, token)


def enqueue(order: int, ticket: str) -> None:
    """Drops some jobs, so that every run has locks that reach their deadline."""
    record("parked", order)
    for _ in range(0 if order % 100 == 1 else 2):
        shop.send(order, ticket)


shop.guide.update(mark_wanted=mark_wanted, enqueue=enqueue)
shop.guide.update(QUEUE_SECONDS=float(sys.argv[1]), db=psycopg.connect(shop.URL))
while True:
    while cast(int, broker.llen("celery")) > QUEUED_JOBS_MAX:
        time.sleep(0.02)
    order = cast(int, broker.incr("orders"))
    with contextlib.suppress(plumeria.Unavailable, plumeria.LockLost):
        shop.guide["start_shipping"](order)
