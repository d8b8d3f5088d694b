"""Starts one order after the other with the guide's Celery sample."""

import contextlib
import os
import sys
import time
from types import SimpleNamespace
from typing import cast

from redis import Redis

import plumeria
from harness import record
from shop import guide, send_twice

QUEUED_JOBS_MAX = 20

broker = Redis(unix_socket_path=os.environ["BROKER_SOCKET"])
enqueue = guide["enqueue"]


def recorded_enqueue(held: plumeria.Held, order: int, **options: float) -> None:
    def transfer(within: float) -> str:
        broker.rpush("rivals", order)
        record("transferring", order, held.token)
        ticket = held.transfer(within=within)
        record("parked", order)
        return ticket

    enqueue(SimpleNamespace(transfer=transfer), order, **options)


def send_most(arguments: tuple[int, int, str], **options: object) -> None:
    """Loses some jobs, so that each run has locks that reach their deadline."""
    if arguments[0] % 100 != 1:
        send_twice(arguments, **options)


guide["enqueue"] = recorded_enqueue
guide["ship_order"].apply_async = send_most
guide["QUEUE_SECONDS"] = float(sys.argv[1])
while True:
    while cast(int, broker.llen("celery")) > QUEUED_JOBS_MAX:
        time.sleep(0.02)
    order = cast(int, broker.incr("orders"))
    with contextlib.suppress(plumeria.Unavailable, plumeria.LockLost):
        guide["start_shipping"](order)
