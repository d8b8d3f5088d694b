"""A worker of bank.py. It reports events on stdout and takes orders on stdin.

A transfer reads two balances and writes both, without taking any database locks. An
order specifies the point in the next transfer at which the worker stops itself.
"""

import contextlib
import functools
import json
import logging
import os
import queue
import random
import signal
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import psycopg

import plumeria
from plumeria.sql import StaleToken, TokenRegressed, fenced

ACCOUNTS = 20
# Longest rest between two transfers, in seconds. It keeps the load low.
REST = 0.3
# Longest wait for two accounts, in seconds. A paused worker may hold one of them.
WAIT = 0.5


def report(event: str, **fields: object) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


class Connection(psycopg.Connection[Any]):
    """Can delay a transaction after all application checks, as a network can."""

    delay: Callable[[], None] | None = None

    def transaction(self, *arguments: Any, **options: Any) -> Any:
        delay, self.delay = self.delay, None
        if delay:
            delay()
        return super().transaction(*arguments, **options)


class Worker:
    def __init__(self, url: str, is_fenced: bool) -> None:
        self.url, self.is_fenced = url, is_fenced
        self.client = plumeria.Client()
        self.db = self.connect()

    def connect(self) -> Connection:
        timeout = "-c idle_in_transaction_session_timeout=10s"
        return Connection.connect(self.url, options=timeout)

    def attempt(self, accounts: list[int], order: str | None) -> bool:
        """Attempts a transfer. Returns whether it acquired the locks."""
        names = [f"accounts/{account}" for account in accounts]
        held = None
        try:
            with contextlib.ExitStack() as block:
                held = block.enter_context(self.client.lock_all(names, timeout=WAIT))
                self.transfer(accounts, list(held.values()), order, block.close)
        except StaleToken:
            report("refused")
        except TokenRegressed:
            report("regressed")
        except plumeria.LockLost, plumeria.LockTimeout, plumeria.Unavailable:
            pass
        except psycopg.errors.DeadlockDetected:
            # Only workers without a fence update the same rows at the same time.
            assert not self.is_fenced
        except psycopg.Error:
            if not self.db.closed:
                raise
        if self.db.closed:
            # The database ended this worker's transaction during a pause.
            self.db = self.connect()
        return held is not None

    def transfer(
        self,
        accounts: list[int],
        locks: list[plumeria.Held],
        order: str | None,
        leave: Callable[[], None],
    ) -> None:
        def pause(moment: str) -> None:
            if order == moment:
                report("paused", accounts=accounts, moment=moment)
                os.kill(os.getpid(), signal.SIGSTOP)

        def outlive_block() -> None:
            report("late")
            with contextlib.suppress(plumeria.LockLost):
                leave()
            # The delayed transaction keeps its connection.
            delayed, self.db = self.db, self.connect()
            for _ in range(3):
                self.attempt(accounts, None)
            self.db.close()
            self.db = delayed

        @contextlib.contextmanager
        def transaction(delay: Callable[[], None]) -> Iterator[None]:
            for lock in [] if self.is_fenced else locks:
                lock.check()
            self.db.delay = delay
            try:
                with (
                    fenced(self.db, *locks) if self.is_fenced else self.db.transaction()
                ):
                    yield
            finally:
                self.db.delay = None

        with contextlib.ExitStack() as current:
            current.enter_context(transaction(functools.partial(pause, "before-read")))
            read = "SELECT id, balance FROM accounts WHERE id = ANY(%s)"
            balances = dict(self.db.execute(read, [accounts]).fetchall())
            pause("before-write")
            if order in ("between-transactions", "late") or random.random() < 0.3:
                current.close()
                later = functools.partial(pause, "between-transactions")
                delay = outlive_block if order == "late" else later
                current.enter_context(transaction(delay))
            number, amount = uuid.uuid4().hex, random.randint(1, 100)
            for account, change in zip(accounts, (-amount, amount), strict=True):
                write = "UPDATE accounts SET balance = %s WHERE id = %s"
                self.db.execute(write, [balances[account] + change, account])
            record = "INSERT INTO transfers VALUES (%s, %s, %s, %s)"
            self.db.execute(record, [number, *accounts, amount])
            pause("before-commit")
        report("confirmed", number=number, accounts=accounts)


def main() -> None:
    orders: queue.SimpleQueue[str] = queue.SimpleQueue()

    def read_commands() -> None:
        for line in sys.stdin:
            orders.put(line.strip())
        os._exit(0)

    # Each pause loses a session, which the library reports as a warning.
    logging.getLogger("plumeria").setLevel(logging.ERROR)
    threading.Thread(target=read_commands, daemon=True).start()
    random.seed(int(sys.argv[2]))
    worker = Worker(os.environ["DATABASE_URL"], sys.argv[1] == "fence")
    order = None
    while True:
        if order is None and not orders.empty():
            order = orders.get()
        if worker.attempt(random.sample(range(ACCOUNTS), 2), order):
            if order:
                report("obeyed")
            order = None
        time.sleep(random.uniform(0, REST))


if __name__ == "__main__":
    main()
