"""The Django cases of test_commit_order.py, which need a process of their own."""

import asyncio
import contextlib
import logging
import os
import threading
import unittest
import urllib.parse
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import django
import pymysql
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django import test
from django.conf import settings
from django.db import IntegrityError, connection, connections, models, transaction
from django.db.transaction import atomic
from django.http import HttpRequest, HttpResponse
from django.urls import path
from psycopg.sql import SQL, Identifier

import plumeria
from plumeria import _mistakes
from plumeria.sql import UnsafeTransaction

pymysql.install_as_MySQLdb()
pymysql.version_info = (9, 0, 0)
url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
database = {
    "ENGINE": f"django.db.backends.{url.scheme.replace('sqlite', 'sqlite3')}",
    "NAME": url.path if url.scheme == "sqlite" else url.path[1:],
    "USER": url.username,
    "HOST": url.hostname,
    "PORT": url.port,
    "ATOMIC_REQUESTS": True,
}
other = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(
    DATABASES={"default": database, "other": other},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["testserver"],
)
django.setup()


class Account(models.Model):
    id = models.IntegerField(primary_key=True)
    balance = models.BigIntegerField(default=0)

    class Meta:
        app_label, db_table = "bank", "accounts"


def balance() -> int:
    return Account.objects.get(id=7).balance


def deposit(*_: object) -> None:
    Account.objects.filter(id=7).update(balance=balance() + 1)


def careless_view(request: HttpRequest) -> HttpResponse:
    lock = client.lock("careless")
    lock.acquire()
    deposit()
    with contextlib.suppress(plumeria.PlumeriaError):
        lock.release()
    return HttpResponse()


urlpatterns = [path("careless", careless_view)]
# The hooks must also find a connection that is older than they are.
connection.ensure_connection()
client = plumeria.Client(cache=True)
strict = plumeria.Client(strict=True)


def rejected() -> contextlib.AbstractContextManager[object]:
    return pytest.raises(UnsafeTransaction, match="release-before-commit")


def execute(sql: object) -> None:
    with connection.cursor() as cursor:
        cursor.execute(sql)


on_postgresql = unittest.skipUnless(connection.vendor == "postgresql", "its syntax")


class Cases(unittest.TestCase):
    """These run both with real commits, and inside the transaction of a `TestCase`."""

    def setUp(self) -> None:
        self.name = f"test/{uuid.uuid4()}"
        self.lock = client.lock(self.name)
        Account.objects.exclude(id=7).delete()
        Account.objects.update(balance=0)

    @contextlib.contextmanager
    def commits(self, deposits: int, warning: str | None = None) -> Iterator[None]:
        _mistakes._warned.clear()
        before = balance()
        expect = self.assertLogs if warning else self.assertNoLogs
        with expect("plumeria", logging.WARNING) as logs:
            yield
        if warning:
            self.assertIn(warning, logs.output[0])
        self.assertEqual(balance(), before + deposits)

    def test_wrong_a_write_rolls_back_under_each_kind_of_lock(self) -> None:
        name = self.name
        locks = [self.lock, self.lock, client.rlock(name), client.lock_all([name])]
        for lock in locks:
            with self.commits(0), rejected(), atomic(), lock:
                deposit()
        with self.commits(1), self.lock, atomic():
            deposit()

    def test_wrong_a_caught_error_does_not_hide_the_rollback(self) -> None:
        for inner in (contextlib.nullcontext(), atomic()):
            with self.commits(0), rejected(), atomic():
                self.lock.acquire()
                deposit()
                with contextlib.suppress(plumeria.PlumeriaError), inner:
                    self.lock.release()

    def test_wrong_a_transaction_that_begins_under_the_lock_outlives_it(self) -> None:
        with self.commits(0), rejected(), contextlib.ExitStack() as stack, self.lock:
            stack.enter_context(atomic())
            deposit()

    def test_wrong_a_lock_is_acquired_again_for_the_commit(self) -> None:
        with self.commits(0), rejected(), contextlib.ExitStack() as stack, atomic():
            with self.lock:
                deposit()
            stack.enter_context(self.lock)

    def test_wrong_a_write_hides_in_a_comment_or_a_savepoint(self) -> None:
        with self.commits(0), rejected(), atomic():
            with self.lock, atomic(), connection.cursor() as cursor:
                cursor.execute("/* a */ -- b\n update accounts SET balance = 1")
            with contextlib.suppress(KeyError), atomic():
                raise KeyError

    @on_postgresql
    def test_wrong_a_write_is_not_a_plain_string_with_an_update(self) -> None:
        for sql in (
            b"UPDATE accounts SET balance = 1",
            SQL("UPDATE {} SET balance = 1").format(Identifier("accounts")),
            "SET LOCAL lock_timeout = '1s'; UPDATE accounts SET balance = 1",
            "SAVEPOINT a; UPDATE accounts SET balance = 1",
            "TRUNCATE accounts",
        ):
            with self.subTest(sql), self.commits(0), rejected(), atomic(), self.lock:
                execute(sql)

    @on_postgresql
    def test_doubtful_an_unknown_statement_warns(self) -> None:
        update = "UPDATE accounts SET balance = balance + 1"
        for sql in (
            f"DO $$ BEGIN {update}; END $$",
            f"SET LOCAL app.note = $$;$$; {update}",
        ):
            with self.subTest(sql):
                with self.commits(1, "may have written"), atomic(), self.lock:
                    execute(sql)
                with self.commits(0), rejected(), atomic(), strict.lock(self.name):
                    execute(sql)

    @on_postgresql
    def test_right_the_statements_leave_nothing_to_commit(self) -> None:
        with self.commits(0), atomic(), strict.lock(self.name):
            execute("SAVEPOINT a")
            deposit()
            execute("ROLLBACK TO SAVEPOINT a; RELEASE SAVEPOINT a; -- undone")
            execute("SET LOCAL app.note = 'a; UPDATE b'; SHOW app.note;")

    def test_wrong_a_long_loop_does_not_end_the_check(self) -> None:
        for _ in range(1000):
            with self.lock:
                pass
        with self.commits(0), rejected(), atomic(), self.lock:
            deposit()

    def test_wrong_a_job_does_not_start(self) -> None:
        with atomic(), rejected():
            client.run_once(self.name, lambda run: self.fail("it ran"), period=3600)

    def test_doubtful_a_read_warns(self) -> None:
        with self.commits(0, "read under the lock"), atomic(), self.lock:
            balance()
        with rejected(), atomic(), strict.lock(self.name):
            balance()

    def test_doubtful_permits_that_exclude_each_other_warn(self) -> None:
        for limit, weight in [(1, 1), (3, 2)]:
            with self.commits(1, "fenced"), atomic():
                with client.semaphore(self.name, limit, weight=weight):
                    deposit()
        permit = strict.semaphore(self.name, 1)
        with self.commits(0), rejected(), atomic():
            permit.acquire()
            deposit()
            permit.release(permit.held)

    def test_doubtful_an_async_client_warns(self) -> None:
        async def job(_run: object = None) -> None:
            await sync_to_async(deposit)()

        async def block(locks: plumeria.AsyncClient) -> None:
            async with locks.lock_all([self.name]):
                await job()

        async def manual(locks: plumeria.AsyncClient) -> None:
            lock = locks.lock(self.name)
            await lock.acquire()
            await job()
            lock.release()

        async def once(locks: plumeria.AsyncClient) -> None:
            await locks.run_once(f"test/{uuid.uuid4()}", job, period=3600)

        @async_to_sync
        async def run(use: Any, is_strict: bool) -> None:
            async with plumeria.AsyncClient(strict=is_strict) as locks:
                await use(locks)

        for use in (block, manual, once):
            with self.commits(1, "fenced"), atomic():
                run(use, False)
            with self.commits(0), rejected(), atomic():
                run(use, True)

    def test_doubtful_a_transfer_warns(self) -> None:
        with self.commits(1, "before the commit"), atomic(), self.lock as held:
            deposit()
            held.transfer(within=60)

    def test_right_a_signal_handler_locks_a_file(self) -> None:
        def export(**_: object) -> None:
            with strict.lock(self.name):
                pass

        models.signals.post_save.connect(export, sender=Account)
        self.addCleanup(models.signals.post_save.disconnect, export, sender=Account)
        with self.commits(0):
            self.assertTrue(Account.objects.get_or_create(id=8)[1])

    def test_right_another_database_is_in_a_transaction(self) -> None:
        with self.commits(1), atomic("other"), connections["other"].cursor() as cursor:
            cursor.execute("SELECT 1")
            with strict.lock(self.name), atomic():
                deposit()

    def test_right_the_statements_run_before_and_after_the_lock(self) -> None:
        with self.commits(2), atomic():
            deposit()
            with strict.lock(self.name), atomic():
                pass
            deposit()

    def test_right_the_write_is_rolled_back_to_a_savepoint(self) -> None:
        with self.commits(1), atomic():
            with contextlib.suppress(KeyError), atomic(), strict.lock(self.name):
                deposit()
                raise KeyError
            with strict.lock(self.name), contextlib.suppress(IntegrityError), atomic():
                deposit()
                Account.objects.create(id=7)
            deposit()

    def test_right_a_rollback_keeps_its_exception_and_the_next_commit(self) -> None:
        with self.commits(1):
            with pytest.raises(KeyError), atomic(), strict.lock(self.name):
                deposit()
                raise KeyError
            with atomic(), strict.lock(self.name):
                deposit()
                transaction.set_rollback(True)
            with atomic():
                deposit()
        self.assertFalse(vars(connection._connections["default"]).keys() & {"commit"})

    def test_twin_the_commit_is_inside_the_lock(self) -> None:
        with self.commits(3):
            with strict.lock(self.name), atomic():
                deposit()
            with strict.lock(self.name):
                deposit()
            strict.run_once(self.name, atomic(deposit), period=3600)

    def test_twin_the_lock_is_shared_reentered_or_allowed(self) -> None:
        name = f"{self.name}/inner"
        for lock in (
            strict.rlock(self.name),
            strict.lock(name, shared=True),
            strict.semaphore(name, 2),
            strict.lock(name, allow=["release-before-commit"]),
        ):
            with self.commits(1), strict.rlock(self.name), atomic(), lock:
                deposit()

    def test_twin_another_thread_takes_over_a_manual_guard(self) -> None:
        lock = strict.lock(self.name)
        with self.commits(1), atomic():
            lock.acquire()
            deposit()
            with ThreadPoolExecutor() as pool:
                pool.submit(lock.release).result()

    def test_twin_a_job_takes_over_a_manual_guard(self) -> None:
        lock = strict.lock(self.name)
        with self.commits(1), atomic():
            lock.acquire()
            deposit()
            lock.held.transfer(within=60)

    def test_twin_another_thread_holds_the_lock(self) -> None:
        step = threading.Barrier(2)

        def hold() -> None:
            with strict.lock(self.name):
                step.wait()
                step.wait()

        with self.commits(1), atomic(), ThreadPoolExecutor() as pool:
            pool.submit(hold)
            step.wait()
            deposit()
            step.wait()


class InTestCase(Cases, test.TestCase):
    databases = {"default", "other"}

    def test_twin_the_callbacks_of_a_commit_are_only_the_applications(self) -> None:
        with self.captureOnCommitCallbacks(execute=True) as callbacks, atomic():
            self.lock.acquire()
            deposit()
            transaction.on_commit(self.lock.release)
        self.assertEqual((len(callbacks), self.lock.locked()), (1, False))


class WithCommits(Cases):
    def test_wrong_a_view_that_hides_the_error_does_not_succeed(self) -> None:
        with self.commits(0), self.assertLogs("django.request"):
            response = test.Client(raise_request_exception=False).post("/careless")
            self.assertEqual(response.status_code, 500)

    def test_wrong_the_callbacks_of_the_commit_do_not_run(self) -> None:
        with rejected(), atomic(), self.lock:
            deposit()
            transaction.on_commit(self.fail)
        with self.commits(1), atomic():
            deposit()

    def test_right_a_new_connection_commits(self) -> None:
        with self.commits(1):
            with atomic():
                with strict.lock(self.name):
                    deposit()
                connection.close()
            with atomic():
                deposit()

    def test_right_the_application_has_turned_off_autocommit(self) -> None:
        Account.objects.create(id=8)
        transaction.set_autocommit(False)
        self.addCleanup(transaction.set_autocommit, True)
        with self.commits(1):
            with strict.lock(self.name):
                deposit()
                # This uses atomic() internally.
                Account.objects.filter(id=8).delete()
            transaction.commit()
        transaction.rollback()

    @unittest.skipUnless(connection.vendor == "mysql", "only MySQL commits here")
    def test_right_truncate_commits_by_itself(self) -> None:
        execute("CREATE TABLE drafts (id INT)")
        with self.commits(1), atomic(), strict.lock(self.name):
            deposit()
            execute("TRUNCATE drafts")

    def test_right_background_work_outlives_the_lock(self) -> None:
        step = threading.Barrier(2, timeout=30)

        def audit() -> None:
            with contextlib.closing(connection), atomic():
                deposit()
                step.wait()
                step.wait()

        async def run(lock: Any) -> None:
            async with contextlib.AsyncExitStack() as stack:
                if isinstance(lock, plumeria.Lock):
                    stack.enter_context(lock)
                else:
                    await stack.enter_async_context(lock)
                await sync_to_async(atomic(deposit))()
                task = asyncio.create_task(sync_to_async(audit)())
                await asyncio.to_thread(step.wait)
            await asyncio.gather(asyncio.to_thread(step.wait), task)

        async def main() -> None:
            async with plumeria.AsyncClient(strict=True) as locks:
                await run(locks.lock(self.name))
            await run(strict.lock(self.name))

        with self.commits(4):
            asyncio.run(main())
        # Here, the background work runs on the caller's thread.
        with self.commits(4):
            async_to_sync(main)()

    def test_twin_the_release_follows_the_commit(self) -> None:
        lock = strict.lock(self.name)
        with self.commits(1), atomic():
            lock.acquire()
            transaction.on_commit(lock.release)
            deposit()

    def test_twin_a_lost_lock_is_reported_as_lost(self) -> None:
        with pytest.raises(plumeria.LockLost):
            with strict.lock(self.name, max_hold=0.05) as held, atomic():
                deposit()
                held.wait_lost()


if __name__ == "__main__":
    unittest.main(defaultTest=["WithCommits", "InTestCase"], verbosity=2)
