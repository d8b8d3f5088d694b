"""Workers move money between PostgreSQL rows while faults are injected.

The rows are protected only by Plumeria's locks and plumeria.sql.fenced, with default
settings. Workers pause for longer than their lease, send writes after their critical
section has ended, and get killed, as do members. At one point, the lock cluster loses
all its data and is replaced with `lock-server restore`. Each balance must match the
recorded transfers, and each confirmed transfer must exist.

With --careless, an operator instead empties all data directories, puts back older
copies, rolls back the version, and restores from one surviving directory, again and
again. Each time, the next token must be above all fences, and each worker must resume
without a change to the fence table. No job that the survivor knew may run again.
"""

import collections
import itertools
import json
import queue
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg

import servers
from bank_operator import Operator
from bank_worker import ACCOUNTS
from plumeria.sql import create_table

WORKERS = 6
# Maximum number of workers paused at once. Each blocks two accounts for one lease.
PAUSED = 3
OPENING_BALANCE = 1000
# The library's default lease, in seconds.
LEASE = 15
# Intervals between short faults, audits and progress lines, in seconds.
FAULT_INTERVAL, AUDIT_INTERVAL, PROGRESS_INTERVAL = 4, 2, 60
MOMENTS = ("between-transactions", "before-write", "before-read", "before-commit")


class Violation(Exception):
    """The database and the transfers disagree, a token decreased, or a job ran
    twice."""


class Worker:
    """A bank_worker.py process."""

    def __init__(self, bank: Bank) -> None:
        program = Path(__file__).with_name("bank_worker.py")
        mode = "fence" if bank.is_fenced else "no-fence"
        self.process = subprocess.Popen(
            [sys.executable, program, mode, str(bank.dice.getrandbits(32))],
            env=servers.clean_environment(
                DATABASE_URL=bank.url, LOCK_ENDPOINTS=bank.locks.endpoints
            ),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        # The order that it has not finished yet.
        self.order: str | None = None
        # While it is paused: when the pause began, and which of its accounts no one
        # else has used yet.
        self.paused_at: float | None = None
        self.untouched: set[int] = set()
        self.confirmed_at = 0.0
        self.reader = threading.Thread(target=self.read, args=[bank], daemon=True)
        self.reader.start()

    def read(self, bank: Bank) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            # A kill can cut the last line short.
            if line.endswith("\n"):
                bank.events.put((self, json.loads(line)))

    def give(self, order: str) -> None:
        self.order = order
        print(order, file=self.process.stdin, flush=True)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.reader.join()


class Bank:
    def __init__(
        self, url: str, locks: servers.LockCluster, is_fenced: bool, seed: int
    ) -> None:
        self.url, self.locks, self.is_fenced = url, locks, is_fenced
        self.dice = random.Random(seed)
        self.db = psycopg.connect(url, autocommit=True)
        create_table(self.db)
        self.db.execute(f"""
            CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance BIGINT NOT NULL);
            INSERT INTO accounts
                SELECT id, {OPENING_BALANCE} FROM generate_series(0, {ACCOUNTS - 1}) id;
            CREATE TABLE transfers
                (id TEXT PRIMARY KEY, source INTEGER, target INTEGER, amount BIGINT)""")
        self.events: queue.SimpleQueue[tuple[Worker, Any]] = queue.SimpleQueue()
        self.confirmed: list[str] = []
        self.counts: collections.Counter[str] = collections.Counter()
        # A cluster that has lost data grants locks whose holders are still valid.
        self.allows_two_holders = False
        self.moments = itertools.cycle(MOMENTS)
        self.started = self.audited = time.monotonic()
        self.workers = [Worker(self) for _ in range(WORKERS)]

    def run(self, seconds: float, earlier: Path | None) -> None:
        self.wait_for_all_workers()
        if earlier:
            self.operate_carelessly(seconds - LEASE, earlier)
        else:
            self.inject_faults(seconds * 0.3)
            self.lose_cluster()
            self.inject_faults(seconds - LEASE)
        servers.until(lambda: not self.step(), "the end of the pauses")
        self.wait_for_all_workers()
        for worker in self.workers:
            worker.kill()
        self.take_events()
        self.audit()
        self.check_confirmed()
        if self.is_fenced and not self.counts["refused"]:
            raise RuntimeError("the fence refused nothing, so this run proves nothing")

    def inject_faults(self, end: float) -> None:
        """Keeps workers paused, and adds short faults, until this second of the run."""
        faults = itertools.cycle([self.delay_write, self.kill_worker, self.kill_member])
        last_fault = last_progress = time.monotonic()
        while (now := time.monotonic()) < self.started + end:
            if self.step() < PAUSED:
                self.idle_worker().give(next(self.moments))
            if now > last_fault + FAULT_INTERVAL:
                next(faults)()
                last_fault = time.monotonic()
            if now > last_progress + PROGRESS_INTERVAL:
                self.check_confirmed()
                self.say(self.summary())
                last_progress = now
            time.sleep(0.1)

    def idle_worker(self) -> Worker:
        return self.dice.choice([w for w in self.workers if w.order is None])

    def delay_write(self) -> None:
        if all(worker.order != "late" for worker in self.workers):
            self.idle_worker().give("late")

    def kill_worker(self) -> None:
        worker = self.idle_worker()
        worker.kill()
        self.workers[self.workers.index(worker)] = Worker(self)
        self.counts["killed workers"] += 1

    def kill_member(self) -> None:
        member = self.dice.choice(list(self.locks.running))
        self.locks.kill(member)
        time.sleep(self.dice.uniform(0, 2))
        self.locks.start(member)
        self.counts["killed members"] += 1

    def operate_carelessly(self, end: float, earlier: Path) -> None:
        """Repeats the operator's actions until this second of the run. Each happens at
        least once.
        """
        greatest = 0

        def work() -> None:
            nonlocal greatest
            self.wait_for_all_workers()
            self.pause_holder()
            ((greatest,),) = self.db.execute("SELECT MAX(seen) FROM plumeria_fences")

        operator = Operator(self.locks, work, self.dice.getrandbits(32))
        sizes = itertools.cycle([3, 2, 1])

        def recover(lags: bool) -> None:
            if any(map(operator.runs, operator.recover_from_survivor(lags, LEASE))):
                raise Violation("a job that the survivor knew ran again")

        acts: dict[str, Callable[[], object]] = {
            "recoveries from a lagging survivor": lambda: recover(lags=True),
            "recoveries from a current survivor": lambda: recover(lags=False),
            "emptied clusters": operator.empty_all_directories,
            "old copies of one member": operator.roll_back_one_directory,
            "old copies of all members": operator.roll_back_all_directories,
            "rollbacks": lambda: operator.roll_back(
                earlier, self.dice.sample(list(self.locks.addresses), next(sizes))
            ),
        }
        self.allows_two_holders = True
        for name in itertools.cycle(acts):
            if self.counts[name] and time.monotonic() > self.started + end:
                return
            acts[name]()
            self.counts[name] += 1
            if (token := operator.next_token()) <= greatest:
                raise Violation(f"token {token} follows token {greatest}")
            operator.repair()
            self.wait_for_all_workers()
            self.check_confirmed()
            self.say(self.summary())
            self.inject_faults(time.monotonic() - self.started + LEASE)
            operator.repair()

    def pause_holder(self) -> None:
        holder = self.idle_worker()
        holder.give("between-transactions")

        def has_paused() -> bool:
            self.step()
            if holder.order is None:
                holder.give("between-transactions")
            return holder.paused_at is not None

        servers.until(has_paused, "a paused holder")

    def lose_cluster(self) -> None:
        """A paused holder from the old cluster resumes after the new cluster's holders
        have written.
        """
        self.pause_holder()
        self.say(
            "the lock cluster loses all its data, and is restored without a backup"
        )
        self.locks.lose_all_data()
        self.locks.restore(f"--max-lease={LEASE}s")
        self.locks.start()
        self.locks.wait_until_all_are_in_sync()
        self.counts["lost clusters"] += 1

    def step(self) -> int:
        """Handles events and resumes workers. Returns the number of pauses still in
        progress.
        """
        self.take_events()
        now = time.monotonic()
        for worker in self.workers:
            if worker.process.poll() is not None:
                raise RuntimeError("a worker ended with the error above")
            if worker.paused_at is None:
                continue
            paused_for = now - worker.paused_at
            # Without a fence, a worker that has updated its rows keeps them locked.
            is_blocking = not self.is_fenced and worker.order == "before-commit"
            is_overtaken = len(worker.untouched) < 2 or is_blocking
            if paused_for > LEASE and is_overtaken:
                worker.paused_at = None
                worker.process.send_signal(signal.SIGCONT)
            elif paused_for > servers.TIMEOUT:
                raise RuntimeError(f"no worker gets the accounts {worker.untouched}")
        if now > self.audited + AUDIT_INTERVAL:
            self.audit()
        return sum(worker.order in MOMENTS for worker in self.workers)

    def take_events(self) -> None:
        while not self.events.empty():
            worker, event = self.events.get()
            match event["event"]:
                case "confirmed":
                    self.confirmed.append(event["number"])
                    worker.confirmed_at = time.monotonic()
                    for other in self.workers:
                        other.untouched -= set(event["accounts"])
                case "paused":
                    worker.paused_at = time.monotonic()
                    worker.untouched = set(event["accounts"])
                    self.counts[f"pauses {event['moment']}"] += 1
                case "obeyed":
                    worker.order = None
                case "late":
                    self.counts["late writes"] += 1
                case "refused":
                    self.counts["refused"] += 1
                case "regressed":
                    if not self.allows_two_holders:
                        raise Violation("a valid holder has a token below its fence")
                    self.counts["valid holders refused"] += 1

    def wait_for_all_workers(self) -> None:
        since = time.monotonic()

        def all_are_working() -> bool:
            self.step()
            return all(worker.confirmed_at > since for worker in self.workers)

        servers.until(all_are_working, "a transfer of each worker")

    def audit(self) -> None:
        """A single statement reads a single snapshot. If the balances are correct, so
        is their sum.
        """
        rows = self.db.execute(f"""
            SELECT id, balance, {OPENING_BALANCE} + COALESCE(change, 0)
            FROM accounts LEFT JOIN (
                SELECT id, SUM(amount) AS change FROM (
                    SELECT target AS id, amount FROM transfers
                    UNION ALL SELECT source, -amount FROM transfers) moves
                GROUP BY id) changes USING (id)""").fetchall()
        for account, balance, expected in rows:
            if balance != expected:
                raise Violation(
                    f"account {account} has {balance}, but its transfers give "
                    f"{expected}"
                )
        self.audited = time.monotonic()

    def sum(self) -> int:
        return sum(row[0] for row in self.db.execute("SELECT balance FROM accounts"))

    def check_confirmed(self) -> None:
        stored = {row[0] for row in self.db.execute("SELECT id FROM transfers")}
        if missing := set(self.confirmed) - stored:
            raise Violation(f"{len(missing)} confirmed transfers do not exist")

    def summary(self) -> str:
        counts = ", ".join(f"{n} {what}" for what, n in sorted(self.counts.items()))
        return f"sum {self.sum()}, {len(self.confirmed)} confirmed transfers, {counts}"

    def say(self, text: str) -> None:
        print(f"bank: {time.monotonic() - self.started:.0f} s: {text}", flush=True)


def run(
    minutes: float, is_fenced: bool, earlier: Path | None = None, seed: int = 1
) -> bool:
    """Returns whether all of the bank's invariants held."""
    with servers.postgresql() as url, servers.lock_cluster(3) as locks:
        bank = Bank(url, locks, is_fenced, seed)
        try:
            bank.run(minutes * 60, earlier)
        except Violation as violation:
            bank.say(f"VIOLATED: {violation}")
            return False
        else:
            bank.say("no violation found")
            return True
        finally:
            for worker in bank.workers:
                worker.kill()
            bank.say(bank.summary())
