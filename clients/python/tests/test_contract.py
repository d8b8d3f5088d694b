"""What the conformance suite cannot see: asyncio, exceptions and the process."""

import asyncio
import datetime
import logging
import pathlib
import pickle
import threading
import time

import pytest
from support import TIMEOUT, is_free, until

import plumeria
from plumeria.testing import Cluster


def test_a_lock_option_overrides_the_client_option(client, name):
    def tokens(lock):
        return {lock(lambda: lock.held.token)() for _ in range(3)}

    assert len(tokens(client.lock(name + "/a", cache=True))) == 1
    with plumeria.Client(cache=True) as caching:
        assert len(tokens(caching.lock(name + "/b"))) == 1
        assert len(tokens(caching.lock(name + "/c", cache=False))) == 3


LAST_USES = {
    "block": "with client.lock(name): pass",
    "release": "lock = client.lock(name); lock.acquire(); lock.release()",
    "permit": "with client.semaphore(name, 1): pass",
    "asyncio": "asyncio.run(use(name))",
}


@pytest.mark.parametrize("form", LAST_USES)
def test_a_process_that_dies_after_its_release_leaves_no_lock(
    script, other, name, form
):
    program = script(f"""
        import asyncio
        client = plumeria.Client(lease=3600)

        async def use(name):
            async with plumeria.AsyncClient(lease=3600).lock(name):
                pass
            os._exit(0)

        for name in [f"{{NAME}}/{{number}}" for number in range(12)]:
            if not (child := os.fork()):
                {LAST_USES[form]}
                os._exit(0)
            os.waitpid(child, 0)
    """)
    assert program.finish() == []
    for used in [f"{name}/{number}" for number in range(12)]:
        lock = other.semaphore(used, 1) if form == "permit" else other.lock(used)
        assert lock.acquire(timeout=20), used


def test_a_forked_child_stays_with_the_cluster_of_its_parent(script):
    with Cluster() as own, Cluster() as foreign:
        foreign.stop_member(1)
        program = script(f"""
            import logging
            logging.disable()
            client = plumeria.Client({foreign.endpoints + own.endpoints})
            print(client.connect())
            sys.stdin.readline()
            if child := os.fork():
                os.waitpid(child, 0)
            else:
                try:
                    print(client.lock(NAME).acquire(timeout=2))
                except plumeria.Unavailable:
                    print("unavailable")
            os._exit(0)
        """)
        program.line()
        foreign.start_member(1)
        own.stop_member(1)
        assert program.finish() == ["unavailable"]


def test_close_waits_for_tasks_that_run_sections_and_jobs(name):
    steps = []

    async def work(held):
        steps.append("entered")
        await held.wait_lost()
        await asyncio.sleep(0.3)
        steps.append("stopped")

    async def block(lock):
        async with lock as held:
            await work(held)

    async def main():
        client = plumeria.AsyncClient()
        locks = [client.lock(name), client.semaphore(name, 1)]
        job = client.run_once(name + "/job", work, period=60)
        tasks = asyncio.gather(job, *map(block, locks), return_exceptions=True)
        while len(steps) < 3:
            await asyncio.sleep(0.01)
        await client.close()
        assert steps[3:] == ["stopped"] * 3
        assert {type(error) for error in await tasks} == {plumeria.LockLost}

    asyncio.run(main())


def test_close_inside_a_section_does_not_wait_for_that_section(other, name):
    client = plumeria.Client(lease=3600)
    with pytest.raises(plumeria.LockLost), client.lock(name):
        client.close()
        assert is_free(other, name)


def test_close_honours_the_validity_guaranteed_to_an_exited_thread(other, name):
    client = plumeria.Client(lease=3600)
    lock = client.lock(name)
    (taker := threading.Thread(target=lock.acquire)).start()
    taker.join()
    held = lock.held
    assert held.valid_for > 0
    # The OS then reuses the id for the next thread.
    time.sleep(0.1)
    (closer := threading.Thread(target=client.close)).start()
    until(lambda: not held.valid)
    closer.join(0.3)
    assert not is_free(other, name)
    with pytest.raises(plumeria.LockLost):
        lock.release()
    closer.join()
    assert is_free(other, name)


def test_a_close_does_not_wait_for_a_generator_that_no_other_code_can_resume(script):
    program = script("""
        import asyncio, contextlib

        @contextlib.contextmanager
        def locked(client):
            with client.lock(NAME, timeout=30):
                yield

        @contextlib.asynccontextmanager
        async def locked_async(client):
            async with client.lock(NAME, timeout=30):
                yield

        async def main():
            client = plumeria.AsyncClient(lease=3600, on_revoke=lambda _: print("task"))
            with contextlib.suppress(plumeria.LockLost):
                async with locked_async(client):
                    await client.close()

        client = plumeria.Client(lease=3600, on_revoke=lambda _: print("thread"))
        with contextlib.suppress(plumeria.LockLost), locked(client):
            client.close()
        asyncio.run(main())
    """)
    assert program.finish() == ["thread", "task"]


def test_an_application_can_join_all_threads_while_its_client_is_open(script):
    program = script("""
        import logging

        logged = threading.Event()
        logging.getLogger("plumeria").setLevel(logging.INFO)
        logging.getLogger("plumeria").addFilter(lambda record: logged.set())
        client = plumeria.Client()
        client.connect()
        assert logged.wait(30)
        for thread in set(threading.enumerate()) - {threading.main_thread()}:
            thread.join(30)
        print(threading.active_count())
    """)
    assert program.finish() == ["1"]


def test_an_outage_is_an_error_of_both_kinds_and_is_logged(name, caplog):
    async def acquire(endpoints):
        async with plumeria.AsyncClient(endpoints) as client:
            await client.lock(name).acquire(timeout=0.3)

    caplog.set_level(logging.INFO, "plumeria")
    with Cluster() as cluster, plumeria.Client(cluster.endpoints) as client:
        assert client.state == "idle"
        client.connect()
        assert client.state == "connected"
        cluster.stop_member(1)
        for call in (
            lambda: client.lock(name).acquire(timeout=1),
            lambda: client.semaphore(name, 1).acquire(timeout=1),
            lambda: asyncio.run(acquire(cluster.endpoints)),
        ):
            with pytest.raises(plumeria.Unavailable) as caught:
                call()
            assert isinstance(caught.value, plumeria.LockTimeout)
            assert pickle.loads(pickle.dumps(caught.value)).name == name
        assert client.state == "disconnected"
        until(lambda: "WARNING" in [record.levelname for record in caplog.records])
        cluster.start_member(1)
        assert client.lock(name).acquire()
    assert client.state == "closed"


def test_a_lost_session_is_reported_once_without_a_call(cluster, name):
    losses = []
    with plumeria.Client(on_session_lost=losses.append) as client:
        with pytest.raises(plumeria.LockLost) as caught, client.lock(name) as held:
            cluster.lose_locks(client)
            assert not held.valid
            until(lambda: losses)
        assert caught.value.name == name
        assert client.lock(name).acquire(timeout=TIMEOUT)
    assert [type(loss) for loss in losses] == [plumeria.LockLost]


def test_an_async_client_reports_a_loss_in_its_loop(cluster, name):
    async def main():
        lost = asyncio.Event()

        async def on_lost(error):
            lost.set()

        async with plumeria.AsyncClient(on_session_lost=on_lost) as client:
            lock = client.lock(name)
            await lock.acquire()
            assert not await lock.held.wait_lost(0.05)
            cluster.lose_locks(client)
            assert await lock.held.wait_lost(0)
            await asyncio.wait_for(lost.wait(), TIMEOUT)

    asyncio.run(main())


# Building the whole workspace enables tokio's `signal` feature, which keeps a socket
# pair open. The package is built without it.
MODULE = pathlib.Path(plumeria._native.__file__)
TOKIO_SOCKETS = 2 if b"Bad read on self-pipe" in MODULE.read_bytes() else 0

FIRST_USE = """
        import asyncio, socket

        def descriptors():
            return {n for n in range(3, 100) if os.path.exists(f"/dev/fd/{n}")}

        with plumeria.Client(on_revoke=repr) as client:
            with client.lock(NAME, timeout=30, max_hold=30) as held:
                held.wait_lost(0.01)
        kept = descriptors()
        print(len(kept))
"""


def test_a_closed_client_leaves_no_descriptor_for_a_daemon_to_close(script):
    program = script(f"""{FIRST_USE}
        async def use():
            async with plumeria.AsyncClient(on_revoke=repr) as client:
                async with client.lock(NAME, timeout=30):
                    pass

        loop = asyncio.new_event_loop()
        before = descriptors()
        loop.run_until_complete(use())
        print(len(descriptors() - before))
    """)
    assert program.finish() == [str(TOKIO_SOCKETS), "0"]


def test_a_hook_thread_has_no_descriptor_that_could_outlive_close(script):
    program = script(f"""{FIRST_USE}
        import contextlib, stat

        def pollers():
            # The number of sockets changes with each wait.
            for number in descriptors():
                with contextlib.suppress(OSError):
                    if not stat.S_ISSOCK(os.fstat(number).st_mode):
                        yield number

        for hook in (None, repr):
            with plumeria.Client(on_revoke=hook) as client, client.lock(NAME):
                print(len(list(pollers())))
    """)
    _, without_hook, with_hook = program.finish()
    assert with_hook == without_hook != "0"


def test_a_hook_leaves_a_closed_loop_and_its_task_ends_with_the_close(script):
    program = script(f"""{FIRST_USE}
        import logging

        # It reports the task that the closed loop has left behind.
        logging.getLogger("asyncio").disabled = True
        client = plumeria.AsyncClient(on_revoke=lambda _: print("flushed"))

        async def use():
            async with client.lock(NAME, timeout=30):
                pass

        async def close():
            await client.close()
            print(len(asyncio.all_tasks()))

        loop = asyncio.new_event_loop()
        loop.run_until_complete(use())
        loop.close()
        asyncio.run(close())
        print(len(descriptors() - kept))
    """)
    assert program.finish()[1:] == ["flushed", "1", "0"]


@pytest.mark.parametrize("forks", [True, False])
def test_a_new_client_works_after_a_daemon_has_closed_all_descriptors(script, forks):
    program = script(f"""{FIRST_USE}
        if {forks} and (child := os.fork()):
            sys.exit(os.waitpid(child, 0)[1])
        for number in descriptors() - (kept if {TOKIO_SOCKETS} else set()):
            os.close(number)
        ends = [end for _ in range(10) for end in socket.socketpair()]
        for end in ends:
            end.send(b"mine")
        with plumeria.Client() as client, client.lock(NAME, timeout=30):
            pass
        print({{end.recv(9, socket.MSG_DONTWAIT) for end in ends}})
    """)
    assert program.finish() == [str(TOKIO_SOCKETS), "{b'mine'}"]


def test_a_hook_that_acquires_or_closes_is_refused_at_once(other, name):
    refused = []

    def flush(revocation):
        for call in (client.lock(name + "/cached").acquire, client.close):
            with pytest.raises(plumeria.InvalidArgument, match="revoke hook"):
                call()
            refused.append(call)

    with plumeria.Client(on_revoke=flush) as client:
        with client.lock(name), client.lock(name + "/cached"):
            pass
        assert other.lock(name).acquire(timeout=TIMEOUT)
        assert len(refused) == 2


def test_the_tasks_of_an_async_hook_are_refused_too(other, name):
    async def main():
        async def flush(revocation):
            acquire = asyncio.create_task(client.lock(name + "/b").acquire())
            results.extend(await asyncio.gather(acquire, return_exceptions=True))

        results = []
        async with plumeria.AsyncClient(on_revoke=flush) as client:
            async with client.lock(name):
                pass
            assert await asyncio.to_thread(other.lock(name).acquire, timeout=TIMEOUT)
            assert [type(error) for error in results] == [plumeria.InvalidArgument]
            assert await client.lock(name + "/c").acquire()

    asyncio.run(main())


def test_a_job_runs_once_between_any_start_and_end(client, name):
    now = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
    day = {"start": now, "end": now + datetime.timedelta(hours=23)}
    ran = client.run_once(name, lambda run: [run.period_start, run.period_end], **day)
    assert ran.value == list(day.values())
    assert client.run_once(name, repr, **day).status == "done"
    for wrong in ({}, {"start": now}, {"period": 60, **day}):
        with pytest.raises(TypeError, match="either period"):
            client.run_once(name, repr, **wrong)
    with pytest.raises(plumeria.InvalidArgument, match="time zone"):
        client.run_once(name, repr, start=now.replace(tzinfo=None), end=day["end"])


def test_entering_a_closed_client_logs_a_warning(client, caplog):
    client.close()
    with client:
        assert "with statement is closed" in caplog.text


@pytest.mark.parametrize("kind", [plumeria.Client, plumeria.AsyncClient])
def test_an_argument_of_the_wrong_type_is_named_in_the_error(kind):
    for key in ["cache", "lease", "lock_delay", "connect_timeout"]:
        with pytest.raises(TypeError, match=f"^{key} must be .*, not 'no'"):
            kind(**{key: "no"})
    for key in ["cache", "timeout", "max_hold"]:
        for make, names in [(kind().lock, "a"), (kind().lock_all, ["a"])]:
            with pytest.raises(TypeError, match=f"^{key} must be .*, not 'no'"):
                make(names, **{key: "no"})
