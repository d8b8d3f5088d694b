"""Acquisitions with a grace period (C14), where the conformance suite cannot observe
them.
"""

import asyncio
import sqlite3

import pytest
from support import TIMEOUT, in_thread, is_free, suspended, until

import plumeria
from plumeria.sql import create_table, fenced

GRACE = {"outage_grace": 3600}
START = """
    import contextlib, signal, sqlite3
    from plumeria.sql import fenced
    client, GRACE = plumeria.Client(lease=2), {"outage_grace": 3600}
    def outage(held):
        print("ready")
        while "suspended" not in repr(held):
            time.sleep(0.01)
"""


@pytest.fixture
def client(own_cluster):
    with plumeria.Client(lease=2) as client:
        yield client


def test_a_fenced_transaction_never_waits_while_it_is_open(
    own_cluster, client, name, tmp_path
):
    first, second = (
        sqlite3.connect(tmp_path / "db", timeout=TIMEOUT, check_same_thread=False)
        for _ in range(2)
    )
    create_table(first)
    first.execute("CREATE TABLE parts (part)")
    statements = []
    second.set_trace_callback(statements.append)

    def write():
        with fenced(second, held):
            second.execute("INSERT INTO parts VALUES (2)")

    with client.lock(name, **GRACE) as held:
        with fenced(first, held):
            first.execute("INSERT INTO parts VALUES (1)")
            blocked = in_thread(write)
            until(lambda: statements)
            own_cluster.stop_member(1)
            until(lambda: suspended(held))
            for call in (
                held.confirm,
                lambda: held.transfer(9),
                lambda: held.publish(""),
            ):
                with pytest.raises(plumeria.Unavailable, match="inside a fenced"):
                    call()
        until(lambda: "rollback" in statements)
        assert first.execute("SELECT * FROM parts").fetchall() == [(1,)]
        own_cluster.start_member(1)
        blocked.result(TIMEOUT)
    assert first.execute("SELECT * FROM parts").fetchall() == [(1,), (2,)]
    assert statements.count("BEGIN IMMEDIATE") == 2


def test_only_validity_checks_by_the_application_require_confirmation(
    own_cluster, client
):
    db = sqlite3.connect(":memory:")
    create_table(db)
    locks = client.lock_all(["a", "b"], **GRACE)
    with locks as held:
        own_cluster.stop_member(1)
        until(lambda: suspended(held["b"]))
        assert locks.locked() and repr(locks) and not held["b"].wait_lost(0)
        assert not held["a"].valid
        own_cluster.start_member(1)
        with fenced(db, held["b"]):
            pass
        with (
            pytest.raises(plumeria.LockLost, match="incomplete"),
            fenced(db, held["a"]),
        ):
            pass
        locks.confirm()
    with pytest.raises(plumeria.NotHeld):
        locks.confirm()


def test_a_nested_acquisition_waits_for_the_outer_one_and_does_not_end_its_work(
    own_cluster, client, name
):
    with (
        pytest.raises(plumeria.LockLost, match="incomplete"),
        client.rlock(name, **GRACE) as held,
    ):
        with client.rlock(name):
            own_cluster.stop_member(1)
            until(lambda: suspended(held))
            with pytest.raises(plumeria.UnavailableTimeout):
                client.rlock(name).acquire(timeout=0.01)
            restarted = in_thread(lambda: own_cluster.start_member(1))
        restarted.result(TIMEOUT)
        own_cluster.stop_member(1)
        until(lambda: not held.valid)
        own_cluster.start_member(1)
        until(lambda: held.valid)


def test_ctrl_c_interrupts_every_wait_but_only_section_exit_releases(
    own_cluster, client, script
):
    program = script(f"""{START}
    def interrupted(call):
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        try:
            call()
        except KeyboardInterrupt:
            return
        sys.exit(f"{{call}} has not waited")
    def job(run):
        outage(run)
        for call in (
            held.confirm,
            lambda: held.transfer(9),
            lambda: held.publish(""),
            fenced(sqlite3.connect(":memory:"), held).__enter__,
            reentrant.acquire,
            *[lambda it=it: it.__exit__(None, None, None) for it in blocks],
        ):
            interrupted(call)
        signal.setitimer(signal.ITIMER_REAL, 0.2)

    signal.signal(signal.SIGALRM, signal.default_int_handler)
    reentrant = client.rlock("reentrant", **GRACE)
    blocks = [
        reentrant,
        client.lock_all(["a", "b"], **GRACE),
        client.semaphore("pool", 1, **GRACE),
    ]
    for block in blocks:
        block.__enter__()
    with client.lock("kept", **GRACE) as held:
        with contextlib.suppress(KeyboardInterrupt):
            client.run_once("job", job, period=3600, retry=True, **GRACE)
            sys.exit("the job has not waited")
        print(any(block.locked() for block in blocks))
        held.confirm()
        sys.stdin.read()
    """)
    assert program.line() == "ready"
    own_cluster.stop_member(1)
    assert program.line() == "False"
    own_cluster.start_member(1)
    with client.lock_all(["reentrant", "a", "b", "job"], timeout=TIMEOUT):
        assert client.semaphore("pool", 1).acquire(timeout=TIMEOUT)
    assert not is_free(client, "kept")
    program.kill()


def test_a_task_waits_at_section_exit_unless_it_fails_or_is_cancelled(
    own_cluster,
):
    async def main(client):
        entered, go_on = [], asyncio.Event()

        async def work(held, step=None):
            entered.append(held)
            await go_on.wait()
            return await step(held) if step else "done"

        async def block(name, step=None):
            async with client.lock(name, **GRACE) as held:
                return await work(held, step)

        async def fail(_held):
            raise KeyError

        def run(name, step=None):
            options = dict(period=3600, retry=True, **GRACE)
            return client.run_once(name, lambda it: work(it, step), **options)

        def start(*calls):
            return [asyncio.create_task(call) for call in calls]

        cancelled = start(
            block("end"),
            block("confirm", lambda held: held.confirm()),
            block("transfer", lambda held: held.transfer(9)),
            run("job"),
        )
        failing = start(block("failing", fail), run("failing job", fail))
        [whole] = start(client.semaphore("pool", 1, **GRACE)(work)(None))
        await asyncio.to_thread(until, lambda: len(entered) == 7)
        own_cluster.stop_member(1)
        until(lambda: all(map(suspended, filter(None, entered))))
        go_on.set()
        for task in failing:
            with pytest.raises(plumeria.LockLost) as raised:
                await asyncio.wait_for(task, TIMEOUT)
            assert isinstance(raised.value.__context__, KeyError)
        for task in cancelled:
            assert task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        assert not whole.done()
        own_cluster.start_member(1)
        assert await whole == "done"
        names = [held.name for held in entered if held]
        assert await client.lock_all(names).acquire(timeout=TIMEOUT)

    async def with_client():
        async with plumeria.AsyncClient(lease=2) as client:
            await main(client)

    asyncio.run(with_client())


def test_a_child_cannot_confirm_and_its_parent_exits_after_the_outage(
    own_cluster, client, script, name
):
    program = script(f"""{START}
    client = plumeria.Client(lease=2, lock_delay=3600)
    with client.lock(NAME, **GRACE) as held:
        outage(held)
        if os.fork() == 0:
            with contextlib.suppress(plumeria.LockLost):
                held.confirm()
                os._exit(1)
            os._exit(0)
        print(os.wait()[1])
    os._exit(0)
    """)
    assert program.line() == "ready"
    own_cluster.stop_member(1)
    assert program.line() == "0"
    own_cluster.start_member(1)
    assert program.process.wait(TIMEOUT) == 0
    assert client.lock(name).acquire(timeout=TIMEOUT)


def test_a_process_exits_during_an_outage_after_its_section_has_failed(
    own_cluster, script
):
    program = script(f"""{START}
    with client.lock(NAME, **GRACE) as held:
        outage(held)
        sys.exit(3)
    """)
    assert program.line() == "ready"
    own_cluster.stop_member(1)
    assert program.process.wait(TIMEOUT) == 3


def test_an_invalid_grace_period_is_named_in_the_error(other, name):
    with pytest.raises(plumeria.InvalidArgument, match="outage_grace"):
        other.lock(name, outage_grace=-1)
    with pytest.raises(TypeError, match="outage_grace"):
        other.lock(name, outage_grace="5m")
