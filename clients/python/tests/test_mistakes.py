"""Usage that looks correct, but that the library rejects or reports."""

import asyncio
import concurrent.futures
import contextlib
import functools
import inspect
import pickle
import sqlite3
import sys
import time
import types

import pytest

import plumeria
from plumeria import _mistakes, _sql_versions, sql
from plumeria.testing import FakeHeld


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(_mistakes, "_warned", {})
    return lambda text: [line for line in caplog.messages if text in line]


def test_work_that_returns_an_unfinished_future_fails(client, name):
    future = concurrent.futures.Future()
    with pytest.raises(TypeError, match="not done"):
        client.lock(name)(lambda: future)()
    with pytest.raises(TypeError, match="not done"):
        client.run_once(name, lambda run: future, period=3600, retry=True)
    future.set_result(7)
    assert client.lock(name)(lambda: future)().result() == 7
    result = client.run_once(name, lambda run: future, period=3600, retry=True)
    assert result.status == "ran"


def test_unfinished_work_can_be_allowed(cluster, client, name):
    future, allow = concurrent.futures.Future(), ["unfinished-work"]
    with pytest.raises(TypeError, match=r'allow=\["unfinished-work"\]'):
        client.lock(name)(lambda: future)()
    for lock in (name, lambda: name):
        assert client.lock(lock, allow=allow)(lambda: future)() is future
    result = client.run_once(name, lambda run: future, period=3600, allow=allow)
    assert result.value is future

    async def start(*_):
        return future

    async def main():
        async with plumeria.AsyncClient(cluster.endpoints) as locks:
            for lock in (name, lambda: name):
                assert await locks.lock(lock, allow=allow)(start)() is future
            job = f"{name}/async"
            result = await locks.run_once(job, start, period=3600, allow=allow)
            assert result.value is future

    asyncio.run(main())


def test_a_lock_decorator_above_a_context_manager_is_rejected(client, name):
    @contextlib.contextmanager
    def opened(_run=None):
        yield

    @contextlib.asynccontextmanager
    async def opened_async():
        yield

    for lock in (
        client.lock(name),
        client.lock(lambda: name),
        client.lock_all([name]),
        client.semaphore(name, 2),
    ):
        for function in (opened, opened_async, functools.partial(opened)):
            with pytest.raises(TypeError, match="around its yield"):
                lock(function)()
    with pytest.raises(TypeError, match="around its yield"):
        client.run_once(name, opened, period=3600)


def test_a_function_that_has_run_may_return_a_context_manager(client, name):
    lock = client.lock(name)

    def parts():
        yield lock.locked()

    @functools.wraps(parts)
    def consumed():
        return list(parts())

    opened = contextlib.contextmanager(parts)

    @functools.wraps(opened)
    def entered():
        with opened() as is_locked:
            return is_locked

    assert lock(consumed)() == [True] and lock(entered)() is True
    assert lock(opened()(lock.locked))()
    for factory in (lambda: opened(), contextlib.ExitStack, contextlib.nullcontext):
        with lock(factory)():
            pass


def test_importing_fence_names_its_replacement():
    with pytest.raises(ImportError, match=r"with fenced\(db, held\):"):
        from plumeria.sql import fence  # noqa: F401
    assert not hasattr(sql, "other")


@pytest.mark.parametrize(
    "package, attribute, old, supported",
    [
        ("django", "__version__", "4.1.13", "4.2"),
        ("psycopg2", "__version__", "2.9.3 (dt dec pq3 ext lo64)", "2.9.11 (dt dec)"),
        ("pymysql", "VERSION", (0, 9, 3, None), (1, 0, 2, None)),
        ("tortoise", "__version__", "0.24.2", "0.25.0"),
    ],
)
def test_a_fence_rejects_an_old_library(
    monkeypatch, package, attribute, old, supported
):
    library = types.SimpleNamespace(**{attribute: old})
    monkeypatch.setitem(sys.modules, package, library)
    _sql_versions._check_package.cache_clear()
    db = type("Connection", (sqlite3.Connection,), {"__module__": package})(":memory:")
    with contextlib.closing(db):
        with pytest.raises(sql.UnsafeTransaction, match="upgrade it to version"):
            with sql.fenced(db, FakeHeld("a")):
                pytest.fail("the block has run")
        setattr(library, attribute, supported)
        _sql_versions.check_version(db)


def test_a_sync_with_statement_on_an_event_loop_fails_instead_of_hanging(client):
    async def request(lock):
        with lock("a"):
            await asyncio.sleep(0)

    async def overlap(lock):
        return await asyncio.gather(
            request(lock), request(lock), return_exceptions=True
        )

    first, second = asyncio.run(overlap(client.lock))
    assert first is None and isinstance(second, plumeria.Deadlock)
    assert "AsyncClient" in str(second)
    first, second = asyncio.run(overlap(client.rlock))
    assert first is None and isinstance(second, plumeria.InvalidArgument)
    assert "AsyncClient" in str(second) and 'allow=["event-loop"]' in str(second)
    allowing = functools.partial(client.rlock, allow=["event-loop"])
    assert asyncio.run(overlap(allowing)) == [None, None]


def test_only_a_wait_that_blocks_an_event_loop_warns(client, other, warnings):
    async def cell(name, **options):
        with contextlib.suppress(plumeria.LockTimeout), client.rlock(name, **options):
            with client.rlock(name):
                pass

    with other.lock("busy"):
        asyncio.run(cell("busy", timeout=0.6, allow=["event-loop"]))
        assert not warnings("event loop")
        asyncio.run(cell("busy", timeout=0.6))
    (line,) = warnings("event loop")
    assert line.startswith("'busy'") and 'allow=["event-loop"]' in line
    began = time.monotonic()
    asyncio.run(cell("free"))
    assert not warnings("'free'") or time.monotonic() - began >= 0.5


@pytest.mark.parametrize("allow", ["no-table", ["no-tables"], [None], True])
def test_an_unknown_warning_name_is_rejected(client, allow):
    with pytest.raises(plumeria.InvalidArgument, match="no-table"):
        client.lock("a", allow=allow)


def test_a_name_template_is_rejected_but_a_name_function_works(client):
    def holders(id):
        return [len(client.inspect(f"orders/{it}").holders) for it in (id, "{id}")]

    async def ship(id: OnlyForTypeCheckers):  # noqa: F821
        pass

    client.lock("orders/{other}")(holders)
    for lock, function in [
        (client.lock("orders/{id}"), holders),
        (client.lock_all(["a", "orders/{id}"]), holders),
        (client.semaphore("orders/{id}", 2), holders),
        (plumeria.AsyncClient().lock("orders/{id}"), ship),
    ]:
        with pytest.raises(plumeria.InvalidArgument, match="literal-name"):
            lock(function)
    literal = client.lock("orders/{id}", cache=False, allow=["literal-name"])
    assert literal(holders)(7) == [0, 1]
    for lock in (client.lock, client.rlock):
        assert lock(lambda id: f"orders/{id}")(holders)(id=8)[0] == 1
    with pytest.raises(TypeError, match="must be a str"):
        client.lock(lambda id: id)(holders)(9)


def test_a_name_function_works_for_a_coroutine(cluster):
    async def main():
        async with plumeria.AsyncClient(cluster.endpoints) as client:

            @client.lock(lambda id: f"orders/{id}")
            async def holders(id):
                return (await client.inspect("orders/3")).holders

            return await holders(3)

    assert asyncio.run(main())


def test_a_lock_object_has_no_truth_value(client, name):
    with client.lock(name) as held:
        assert held
        ticket = held.transfer(within=60)
    for owner in (client, plumeria.AsyncClient()):
        for lock in (
            owner.lock(name),
            owner.lock(name, ticket=ticket),
            owner.lock_all([name]),
            owner.claim(ticket),
            owner.semaphore(name, 2),
            client.rlock(name),
        ):
            with pytest.raises(TypeError, match='is not None.*"truth-value"'):
                bool(lock)


def test_the_truth_value_of_a_lock_object_can_be_allowed(client, name):
    allow = ["truth-value"]
    for owner in (client, plumeria.AsyncClient()):
        assert owner.lock(name, allow=allow) and owner.lock_all([name], allow=allow)
        assert owner.semaphore(name, 2, allow=allow)
    assert pickle.loads(pickle.dumps(client.rlock(name, allow=allow)))


def test_an_acquire_without_await_has_no_truth_value(name):
    client = plumeria.AsyncClient()
    for lock in (client.lock(name), client.lock_all([name]), client.semaphore(name, 2)):
        with contextlib.closing(lock.acquire(blocking=False)) as result:
            with pytest.raises(TypeError, match="await lock.acquire.*truth-value"):
                bool(result)
    with contextlib.closing(client.lock(name, allow=["truth-value"]).acquire()) as it:
        assert it


def test_an_acquire_works_wherever_a_coroutine_does(name):
    async def in_group(acquiring):
        async with asyncio.TaskGroup() as group:
            task = group.create_task(acquiring)
            assert "_acquire_for" in repr(task) and task.get_stack()
        return task.result()

    @types.coroutine
    def in_generator(acquiring):
        return (yield from acquiring)

    def from_thread(acquiring):
        future = asyncio.run_coroutine_threadsafe(acquiring, asyncio.get_running_loop())
        return asyncio.wrap_future(future)

    async def main():
        async with plumeria.AsyncClient(cache=False) as client:
            lock = client.lock(name)
            for run in (
                asyncio.create_task,
                functools.partial(asyncio.create_task, eager_start=True),
                functools.partial(asyncio.wait_for, timeout=60),
                asyncio.shield,
                asyncio.gather,
                in_group,
                in_generator,
                from_thread,
            ):
                acquiring = lock.acquire()
                assert inspect.iscoroutine(acquiring) and inspect.isawaitable(acquiring)
                assert inspect.getcoroutinestate(acquiring) == inspect.CORO_CREATED
                assert await run(acquiring) in (True, [True])
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(asyncio.create_task(lock.acquire()), 0.01)
                lock.release()

    asyncio.run(main())


def test_the_result_of_a_job_has_no_truth_value(client, name):
    for status in ("ran", "done"):
        result = client.run_once(name, print, period=366 * 86400 - 1)
        assert result.status == status
        with pytest.raises(TypeError, match="result.status"):
            bool(result)


@pytest.mark.parametrize("zero", [0, 0.0, 1e-12])
def test_a_maximum_hold_of_zero_is_rejected(client, name, zero):
    for call in (
        lambda: client.lock(name, max_hold=zero),
        lambda: client.rlock(name, max_hold=zero),
        lambda: client.lock_all([name], max_hold=zero),
        lambda: client.semaphore(name, 2, max_hold=zero),
        lambda: client.run_once(name, print, period=60, max_hold=zero),
        lambda: plumeria.AsyncClient().lock(name, max_hold=zero),
    ):
        with pytest.raises(plumeria.InvalidArgument, match="max_hold.*omit it"):
            call()
