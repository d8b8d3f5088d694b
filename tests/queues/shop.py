"""The guide's Celery sample. `shop.py ORDER QUEUE_SECONDS` is one web request.

Each job is delivered twice. While the file `busy` exists, each attempt needs a retry.
"""

import contextlib
import logging
import os
import sys
from typing import Any

from celery import Celery

import plumeria
from harness import record, sample


class CarrierBusy(Exception):
    pass


def ship(order: int, token: int) -> None:
    record("claimed", order, token)
    if os.path.exists("busy"):
        raise CarrierBusy


def send_twice(arguments: tuple[int, int, str], **options: object) -> None:
    send(arguments, **options)
    send(arguments, **options)


celery = Celery("shop", broker=f"redis+socket://{os.environ['BROKER_SOCKET']}")
guide: dict[str, Any] = {
    "__name__": "shop",
    "CarrierBusy": CarrierBusy,
    "celery": celery,
    "client": plumeria.Client(lease=60),
    "contextlib": contextlib,
    "log": logging.getLogger("shop"),
    "plumeria": plumeria,
    "ship": ship,
}
exec(sample("python"), guide)
guide["RETRY_SECONDS"] = 0.1
send = guide["ship_order"].apply_async
guide["ship_order"].apply_async = send_twice

if __name__ == "__main__":
    guide["QUEUE_SECONDS"] = float(sys.argv[2])
    guide["start_shipping"](int(sys.argv[1]))
