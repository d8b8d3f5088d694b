"""Runs the guide's recipes inside real frameworks, with shutdowns and time limits.

Each application consists of `PRELUDE`, a recipe and a few lines of its own. Its clients
use a one-hour lease, so a free lock must have been released and cannot just have
expired.
"""

import asyncio
import concurrent.futures
import contextlib
import functools
import http.client
import importlib
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import textwrap
import time

import pytest
from support import TIMEOUT, example, examples, in_thread, is_free, until

import plumeria

GUIDE = "docs/clients/python.md"
# `ship` increments a counter, loses updates unless it is locked, and stalls while a
# file tells it to.
PRELUDE = """
import asyncio, contextlib, functools, os, pathlib, time
from collections.abc import AsyncIterator
import plumeria

plumeria.AsyncClient = functools.partial(plumeria.AsyncClient, lease=3600)
client = plumeria.Client(lease=3600)
counter, stall = pathlib.Path("counter"), pathlib.Path("stall")

def steps():
    seen = int(counter.read_text())
    yield
    while stall.exists():
        pathlib.Path("stalled").touch()
        yield
    counter.write_text(str(seen + 1))

def ship(order):
    for _ in steps():
        time.sleep(0.005)

async def ship_async(order):
    for _ in steps():
        await asyncio.sleep(0.005)
"""


class Shop:
    """The directory and the processes of one application, which ships one order."""

    def __init__(self, directory, observer, cleanup):
        self.directory, self.observer, self.cleanup = directory, observer, cleanup
        self.order = int.from_bytes(os.urandom(4), "big")
        self.lock = f"orders/{self.order}"
        (directory / "counter").write_text("0")

    def write(self, before, marker, after=""):
        parts = [PRELUDE, textwrap.dedent(before), example(GUIDE, marker)]
        (self.directory / "shop.py").write_text(
            "\n".join(parts) + textwrap.dedent(after)
        )

    def start(self, command, **options):
        self.process = subprocess.Popen(
            [sys.executable, "-m", *command.split()],
            cwd=self.directory,
            env={**os.environ, "HOME": str(self.directory), "C_FORCE_ROOT": "1"},
            start_new_session=True,
            **options,
        )
        self.cleanup.callback(kill_group, self.process)

    def serve(self, command, **options):
        """Starts a web server. `{}` stands for the descriptor of its socket."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port, descriptor = listener.getsockname()[1], listener.fileno()
            self.start(command.format(descriptor), pass_fds=[descriptor], **options)

    def post(self, path="orders"):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, TIMEOUT)
        with contextlib.closing(connection):
            connection.request("POST", f"/{path}/{self.order}")
            response = connection.getresponse()
            response.read()
            return response.status

    def post_many(self, count, path="orders"):
        with concurrent.futures.ThreadPoolExecutor(12) as pool:
            return set(pool.map(self.post, [path] * count))

    @property
    def shipped(self):
        return int((self.directory / "counter").read_text() or 0)

    @contextlib.contextmanager
    def stalled(self, begin):
        """Calls `begin`, and waits until its work is inside the lock."""
        (self.directory / "stalled").unlink(missing_ok=True)
        (self.directory / "stall").touch()
        begun = begin()
        until((self.directory / "stalled").exists)
        yield begun
        (self.directory / "stall").unlink()

    def await_free_lock(self):
        until(lambda: is_free(self.observer, self.lock))

    def shut_down_during(self, begin):
        """Checks that a normal shutdown finishes running work, and leaves no lock."""
        shipped = self.shipped
        with self.stalled(begin):
            self.process.terminate()
            assert self.observer.inspect(self.lock).holders
        # RQ's subscription thread can delay its exit by a minute.
        self.process.wait(2 * TIMEOUT)
        assert self.shipped == shipped + 1
        self.await_free_lock()


def kill_group(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, 9)
    process.wait()


@pytest.fixture
def shop(tmp_path, client):
    with contextlib.ExitStack() as cleanup:
        yield Shop(tmp_path, client, cleanup)


@pytest.fixture
def broker(tmp_path):
    """The URL of a new Redis or Valkey server."""
    program = shutil.which("redis-server") or shutil.which("valkey-server")
    if program is None:
        pytest.skip("neither redis-server nor valkey-server is in PATH")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    log = tmp_path / "broker.log"
    log.touch()
    with subprocess.Popen([*command, "--logfile", log], cwd=tmp_path) as server:
        try:
            until(lambda: "Ready to accept" in log.read_text())
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()


def start_celery(shop, broker, options, setup="", tasks=""):
    """Returns a function that sends a task."""
    before = f"""
        from celery import Celery
        celery = Celery(broker={broker!r}, backend={broker!r})
    """
    after = """
        @celery.task
        def ship_unless_busy(order):
            with contextlib.suppress(plumeria.LockTimeout):
                with client.lock(f"orders/{order}", timeout=0):
                    return "ran"

        @celery.task
        def spin(order):
            lock = client.lock(f"orders/{order}")
            while True:
                with lock:
                    pass

        @celery.task
        def ship_with_short_lease(order):
            with plumeria.Client(lease=3).lock(f"orders/{order}"):
                ship(order)

        @celery.task
        def ship_within(order):
            import eventlet
            with eventlet.Timeout(2, TimeoutError):
                ship_order(order)
    """
    before = textwrap.dedent(setup) + textwrap.dedent(before)
    shop.write(before, "celery.task", after + tasks)
    quiet = "--without-mingle --without-gossip --without-heartbeat"
    shop.start(f"celery -A shop worker {quiet} {options}")
    app = importlib.import_module("celery").Celery(broker=broker, backend=broker)
    shop.cleanup.callback(app.close)

    def send(task="ship_order", **limits):
        sent = app.send_task(f"shop.{task}", [shop.order], **limits)
        return lambda: outcome(app, sent.id)

    return send


def outcome(app, task_id):
    """Polls for the result, because a subscription would outlive the broker."""
    read = app.backend.get_task_meta
    until(lambda: read(task_id)["status"] != "PENDING")
    return read(task_id)["result"]


def test_celery_children_that_exit_after_each_task_leave_no_lock(shop, broker):
    send = start_celery(shop, broker, "--concurrency=2 --max-tasks-per-child=1")
    for _ in range(4):
        assert send("ship_unless_busy")() == "ran"
        shop.await_free_lock()


def test_a_lock_decorator_above_a_task_queue_decorator_is_rejected(client, name):
    celery = importlib.import_module("celery")
    app = celery.Celery(set_as_current=False)
    huey = importlib.import_module("huey").MemoryHuey(immediate=True)

    def work():
        return 7

    def logged(task):
        return functools.wraps(task, updated=())(lambda: task())

    tasks = [app.task(work), celery.shared_task(work), huey.task()(work)]
    decorators = [client.lock(name), client.lock(lambda: name)]
    decorators += [client.semaphore(name, 2), plumeria.AsyncClient().lock(name)]

    def check(task):
        for decorator in decorators:
            with pytest.raises(TypeError, match="below the task's decorator"):
                decorator(task)

    for task in tasks:
        check(task)
    assert not app.finalized
    for task in tasks:
        check(logged(task))

    locked = client.lock(name)(work)
    assert app.task(locked, name="locked")() == huey.task(name="it")(locked)()() == 7
    # These only send a task, or run it in the caller.
    calls = [tasks[0].s(), tasks[0].apply, functools.partial(tasks[0])]
    for call in (*calls, tasks[2].call_local, lambda: tasks[2]()):
        assert client.lock(name)(call)() is not None


def test_a_lock_decorator_above_a_dramatiq_actor_is_rejected(client, name):
    dramatiq = importlib.import_module("dramatiq")
    stub = importlib.import_module("dramatiq.brokers.stub").StubBroker()

    class Generic(dramatiq.GenericActor):
        class Meta:
            broker = stub

        def perform(self):
            pass

    for actor in (dramatiq.actor(lambda: None, broker=stub), Generic):
        with pytest.raises(TypeError, match="below the task's decorator"):
            client.lock(name)(actor)


def test_celery_with_prefork(shop, broker):
    send = start_celery(shop, broker, "--pool=prefork --concurrency=3")
    assert [result() for result in [send() for _ in range(12)]] == [None] * 12
    assert shop.shipped == 12
    for _ in range(3):
        assert "SoftTimeLimitExceeded" in repr(send("spin", soft_time_limit=1)())
        shop.await_free_lock()
    with shop.stalled(lambda: send("ship_with_short_lease", time_limit=5)) as result:
        assert "TimeLimitExceeded" in repr(result())
        shop.await_free_lock()
    shop.shut_down_during(send)


@pytest.mark.parametrize("pool", ["gevent", "eventlet"])
def test_celery_with_greenlets(shop, broker, pool):
    send = start_celery(shop, broker, f"--pool={pool} --concurrency=20")
    assert [result() for result in [send() for _ in range(20)]] == [None] * 20
    assert shop.shipped == 20
    # Celery has no time limit for eventlet, so the task uses eventlet's own timeout.
    task = "ship_order" if pool == "gevent" else "ship_within"
    with shop.stalled(lambda: send(task, time_limit=2)):
        shop.await_free_lock()
    assert shop.shipped == 20
    shop.shut_down_during(send)


PATCHES = {
    "gevent": "gevent.monkey.patch_all()",
    "gevent, no select": "gevent.monkey.patch_thread()",
    "eventlet": "eventlet.monkey_patch()",
    "eventlet, no select": "eventlet.monkey_patch(thread=True)",
}


@pytest.mark.parametrize("patch", PATCHES)
def test_the_logging_greenlet_blocks_nothing(script, patch):
    program = script(f"""
        import logging, warnings
        logging.disable()
        warnings.simplefilter("ignore")
        import {"gevent.monkey" if "gevent" in patch else "eventlet"}
        {PATCHES[patch]}
        from plumeria.testing import lose_locks
        lost = threading.Event()
        client = plumeria.Client(on_session_lost=lambda error: lost.set())
        with client.lock(NAME):
            pass
        {"gevent.wait()" if "gevent" in patch else ""}
        lose_locks(client)
        print(lost.wait(60))
        client.close()
    """)
    assert program.finish() == ["True"]


@pytest.mark.parametrize("patch", ["gevent", "eventlet"])
def test_a_new_greenlet_that_reuses_a_finished_ones_id_does_not_reenter(script, patch):
    program = script(f"""
        import logging, warnings
        logging.disable()
        warnings.simplefilter("ignore")
        import {"gevent.monkey" if patch == "gevent" else "eventlet"}, greenlet
        {PATCHES[patch]}
        client = plumeria.Client(cache=True)
        lock = client.rlock(NAME)
        # The cached lock needs no wait, which would need a greenlet of the hub.
        with lock:
            pass
        old = greenlet.greenlet(lambda: print(lock.acquire(), lock.acquire(False)))
        old.switch()
        old_id = id(old)
        del old
        later = [greenlet.greenlet() for _ in range(1000)]
        (new,) = [it for it in later if id(it) == old_id]
        new.run = lambda: print(lock.held, lock.acquire(False))
        new.switch()
    """)
    assert program.finish() == ["True True", "None False"]


def test_without_monkey_patching_a_thread_keeps_the_rlock_of_its_finished_greenlet(
    client, name
):
    # Each greenlet has its own context variables.
    lock = client.rlock(name, allow=["event-loop"])
    assert importlib.import_module("greenlet").greenlet(lock.acquire).switch()
    assert lock.acquire(blocking=False)


def test_calls_of_one_task_through_asgiref_reenter_silently(client, name, caplog):
    sync_to_async = importlib.import_module("asgiref.sync").sync_to_async
    lock = client.rlock(name)

    async def nest():
        for call in (lock.acquire, lock.acquire, lock.release, lock.release):
            await sync_to_async(call)()

    asyncio.run(nest())
    assert not lock.locked() and "rlock" not in caplog.text


def test_other_greenlets_run_and_can_end_the_wait_for_an_outage(own_cluster, script):
    program = script("""
        import gevent, gevent.monkey
        gevent.monkey.patch_all()
        lock = plumeria.Client(lease=2).lock(NAME, outage_grace=3600)
        def work():
            with lock as held:
                print("ready")
                while "suspended" not in repr(held):
                    time.sleep(0.01)
                gevent.spawn_later(0.1, worker.kill)
        worker = gevent.spawn(work)
        print(type(worker.get()).__name__, lock.locked())
    """)
    assert program.line() == "ready"
    own_cluster.stop_member(1)
    assert program.line() == "GreenletExit False"


def test_rq(shop, broker):
    redis, rq = map(importlib.import_module, ["redis", "rq"])
    shop.write("", "ship_unless_busy")
    shop.start(f"rq.cli worker --url {broker}")
    queue = rq.Queue(connection=redis.Redis.from_url(broker))

    def send(**limits):
        return queue.enqueue("shop.ship_unless_busy", shop.order, **limits)

    last = [send() for _ in range(4)][-1]
    until(lambda: last.is_finished)
    assert shop.shipped == 4
    with shop.stalled(lambda: send(job_timeout=10)) as job:
        until(lambda: job.is_failed)
        assert "JobTimeoutException" in job.latest_result().exc_string
        shop.await_free_lock()
    shop.shut_down_during(send)


FASTAPI = """
    def locked(order: int):
        with client.lock(f"orders/{order}"):
            yield

    @app.post("/threads/{order}", dependencies=[Depends(locked)])
    def post_in_thread(order: int):
        ship(order)
"""


def test_uvicorn_with_fastapi(shop):
    shop.write("from fastapi import Depends, FastAPI", "FastAPI(", FASTAPI)
    shop.serve("uvicorn shop:app --fd={} --no-access-log")
    assert shop.post_many(24) == shop.post_many(60, "threads") == {200}
    assert shop.shipped == 84
    shop.shut_down_during(lambda: in_thread(shop.post))


def test_an_rlock_in_a_dependency_rejects_the_second_request(shop):
    after = FASTAPI.replace("client.lock", "client.rlock")
    # With a timeout, requests on other threads cannot use up the pool.
    after = after.replace('{order}"):', '{order}", timeout=0):')
    shop.write("from fastapi import Depends, FastAPI", "FastAPI(", after)
    with (shop.directory / "log").open("w") as log:
        shop.serve("uvicorn shop:app --fd={} --no-access-log", stderr=log)
    statuses = []

    def has_rejected():
        with concurrent.futures.ThreadPoolExecutor(12) as pool:
            statuses.extend(pool.map(shop.post, ["threads"] * 20))
        log = (shop.directory / "log").read_text()
        return "InvalidArgument" in log and "use lock() instead of rlock()" in log

    until(has_rejected)
    assert shop.shipped == statuses.count(200)


# The reply in chat 0 never ends, and its large chunks also fill the socket buffer.
ANSWER = """
async def answer(chat, held):
    try:
        for _ in steps() if chat else iter(int, 1):
            await asyncio.sleep(0.005)
            yield "x" * 1_000_000
    finally:
        pathlib.Path(f"ended-{chat}").write_text(str(held.valid))
"""


@pytest.mark.parametrize("is_async", [True, False])
def test_a_streamed_response_holds_its_lock_until_it_finishes_or_the_client_disconnects(
    shop, is_async
):
    text = ANSWER + example(GUIDE, "StreamingResponse")
    if not is_async:
        text = text.replace("async def answer", "def answer")
        text = text.replace("await asyncio", "time")
        text = text.replace("async with contextlib.a", "with contextlib.")
    before = """
        import gc; gc.disable()
        from fastapi import Depends, FastAPI
        from fastapi.responses import StreamingResponse
    """
    shop.write(before, "FastAPI(", text)
    shop.serve("uvicorn shop:app --fd={} --no-access-log")
    assert (shop.post_many(12, "chats"), shop.shipped) == ({200}, 12)
    for pause in (0, 0.5):
        with socket.create_connection(("127.0.0.1", shop.port), TIMEOUT) as caller:
            caller.sendall(b"POST /chats/0 HTTP/1.1\r\nHost: shop\r\n\r\n")
            until(lambda: b"xxx" in caller.recv(1000))
            time.sleep(pause)
            assert not is_free(shop.observer, "chats/0")
        until(lambda: is_free(shop.observer, "chats/0"))
        assert (shop.directory / "ended-0").read_text() == "True"


def test_the_fastapi_application_starts_twice_in_one_process(shop):
    after = f"""
        async def serve():
            async with lifespan(app):
                await post({shop.order})

        for _ in range(2):
            asyncio.run(serve())
    """
    shop.write("from fastapi import FastAPI", "FastAPI(", after)
    shop.start("shop")
    assert (shop.process.wait(TIMEOUT), shop.shipped) == (0, 2)


def test_uvicorn_cancels_a_request_at_the_end_of_its_graceful_shutdown(shop):
    shop.write("from fastapi import FastAPI", "FastAPI(")
    shop.serve("uvicorn shop:app --fd={} --timeout-graceful-shutdown=1")
    with shop.stalled(lambda: in_thread(shop.post)):
        shop.process.terminate()
        shop.process.wait(TIMEOUT)
    assert shop.shipped == 0
    shop.await_free_lock()


DJANGO = """
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.db import connection, transaction
    from django.http import HttpRequest, HttpResponse
    from django.urls import path
    from plumeria.sql import create_table, fenced

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
    database["ATOMIC_REQUESTS"] = True
    settings.configure(ROOT_URLCONF="shop", DATABASES={"default": database})
    create_table(connection)
    connection.close()
    client.connect()
"""


def test_gunicorn_rejects_a_locked_write_in_an_atomic_request(shop):
    after = """
        def atomic_view(request, order, **options):
            with client.lock(f"orders/{order}", cache=True, **options):
                connection.cursor().execute("DELETE FROM plumeria_fences WHERE 0")
            return HttpResponse()

        allowed = {"allow": ["release-before-commit"]}
        urlpatterns = [
            path("orders/<int:order>", atomic_view),
            path("allowed/<int:order>", atomic_view, allowed),
            path("exempt/<int:order>", view),
        ]
        application = get_wsgi_application()
        import logging
        logging.basicConfig(filename="log")
    """
    shop.write(DJANGO, "HttpRequest", after)
    shop.serve("gunicorn shop --bind=fd://{} --workers=2 --threads=4 --preload")
    assert shop.post_many(12, "exempt") == shop.post_many(12, "allowed") == {200}
    assert (shop.post_many(40), shop.shipped) == ({500}, 12)
    assert "@transaction.non_atomic_requests" in (shop.directory / "log").read_text()


def test_a_celery_task_cannot_commit_a_write_after_its_release(shop, broker):
    atomic_task = """
        @celery.task
        def ship_in_atomic(order):
            with transaction.atomic(), client.lock(f"orders/{order}"):
                connection.cursor().execute("DELETE FROM plumeria_fences")
    """
    send = start_celery(shop, broker, "--concurrency=2", DJANGO, atomic_task)
    assert "acquire the lock first" in str(send("ship_in_atomic")())
    assert (send()(), shop.shipped) == (None, 1)


EAGER_TASK = """
    import django, logging, pytest
    from celery import Celery
    from django.conf import settings
    from django.db import connection, transaction
    from plumeria.sql import UnsafeTransaction

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(DATABASES={"default": database})
    django.setup()
    logging.basicConfig(stream=sys.stdout, format="%(name)s %(levelname)s")
    connection.cursor().execute("CREATE TABLE parts (part)")
    client, celery = plumeria.Client(), Celery()

    @celery.task
    def task():
        with client.lock(NAME):
            connection.cursor().execute("INSERT INTO parts VALUES (1)")

    with pytest.raises(UnsafeTransaction), transaction.atomic():
        task.apply().get()
    celery.conf.task_always_eager = True
    with transaction.atomic():
        task.delay().get()
    with pytest.raises(UnsafeTransaction), transaction.atomic():
        task.run()
    print(connection.cursor().execute("SELECT * FROM parts").fetchall())
"""


def test_only_celery_eager_mode_turns_the_error_into_a_warning(script):
    output = script(EAGER_TASK).finish()
    assert (output.count("plumeria WARNING"), output[-1]) == (1, "[(1,)]")


def test_gunicorn_with_django(shop):
    after = """
        urlpatterns = [path("orders/<int:order>", view)]
        application = get_wsgi_application()
    """
    shop.write(DJANGO, "HttpRequest", after)
    shop.serve("gunicorn shop --bind=fd://{} --preload --workers=3 --timeout=10")
    assert shop.post_many(24) == {200}
    assert shop.shipped == 24
    with shop.stalled(lambda: in_thread(shop.post)):
        shop.await_free_lock()
    assert shop.shipped == 24
    shop.shut_down_during(lambda: in_thread(shop.post))


TYPES = """
import contextlib, sqlite3, time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
import pytest
from django.http import HttpRequest, HttpResponse  # type: ignore[import-untyped]
from fastapi import Depends, FastAPI
from fastapi.responses import StreamingResponse
from plumeria.testing import Cluster

connection = object()
class transaction:
    @staticmethod
    def non_atomic_requests[F](view: F) -> F: return view
class Celery:
    def task[F](self, soft_time_limit: int) -> Callable[[F], F]: return lambda f: f
def ship(order: int) -> None: ...
async def ship_async(order: int) -> None: ...
async def answer(chat: int, held: object) -> AsyncGenerator[str]: yield ""
def do_one_step(token: int) -> None: ...
celery, db, order, ADDRESS = Celery(), sqlite3.connect(""), 42, "here"
"""


def test_mypy_in_strict_mode_accepts_the_samples(tmp_path):
    # mypy skips the code after an endless loop, so each loop gets a function.
    blocks = [
        f"def sample{number}() -> None:\n{textwrap.indent(block, '    ')}"
        if block.startswith("while True")
        else block
        for number, block in enumerate(examples(GUIDE))
    ]
    (tmp_path / "samples.py").write_text("\n".join([TYPES, *blocks]))
    package = pathlib.Path(__file__).parents[1]
    done = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "samples.py"],
        cwd=tmp_path,
        env={**os.environ, "MYPYPATH": str(package)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
