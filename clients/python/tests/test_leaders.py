import asyncio
import contextlib
import functools
import os
import signal
import socket
import subprocess
import sys
import time

import pytest
from support import TIMEOUT, example, in_thread, until

import plumeria


def test_a_watch_follows_the_leaders_of_exactly_one_name(client, other, name):
    watch = other.watch(name)
    assert next(watch) == plumeria.WatchEvent("state", plumeria.LockState(name))
    with client.lock(name + "-test"), client.lock(name) as held:
        held.publish("10.0.0.7:8080")
        leader = plumeria.Holder(
            "first",
            os.uname().nodename,
            os.getpid(),
            False,
            held.token,
            "10.0.0.7:8080",
        )
        assert other.inspect(name).holders == (leader,)
        assert other.inspect(name[:-1]) == plumeria.LockState(name[:-1])
    events = [watch.poll(TIMEOUT) for _ in range(3)]
    assert [(event.kind, event.lock.value) for event in events] == [
        ("granted", None),
        ("published", "10.0.0.7:8080"),
        ("released", None),
    ]
    assert watch.poll(0.1) is None


@pytest.fixture
def distant(cluster):
    """An endpoint whose replies take 50 ms, so none arrives during a short poll."""

    def forward(source, target, delay):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                time.sleep(delay)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def serve():
        host, _, port = cluster.endpoints[0].rpartition(":")
        while True:
            near = stack.enter_context(listener.accept()[0])
            far = stack.enter_context(socket.create_connection((host, int(port))))
            in_thread(functools.partial(forward, near, far, 0))
            in_thread(functools.partial(forward, far, near, 0.05))

    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        in_thread(serve)
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_zero_timeout_polls_get_each_event(distant, other, name):
    with plumeria.Client(distant) as client:
        watch = client.watch(name)
        assert until(lambda: watch.poll(0)).kind == "state"
        assert watch.poll(0) is None
        with other.lock(name, cache=False):
            assert until(lambda: watch.poll(0)).kind == "granted"
        assert next(watch).kind == "released"


def test_cancelled_waits_of_an_asynchronous_watch_get_the_state(distant, name):
    async def main():
        async with plumeria.AsyncClient(distant) as client:
            watch = client.watch(name)
            while True:
                waiting = asyncio.ensure_future(anext(watch))
                await asyncio.sleep(0)
                if not waiting.cancel():
                    return waiting.result().kind
                await asyncio.sleep(0.01)

    assert asyncio.run(asyncio.wait_for(main(), TIMEOUT)) == "state"


def test_watches_that_nobody_polls_do_not_block_another_one(client, other, name):
    *idle, watch = (client.watch(f"{name}/{number}") for number in range(140))
    for it in idle:
        assert next(it).kind == "state" and it.poll(0) is None
    assert next(watch).kind == "state"
    with other.lock(f"{name}/139"):
        assert watch.poll(TIMEOUT).kind == "granted"


def test_a_change_leaves_the_other_waiters_and_earlier_events_as_they_are(client, name):
    def wait_in_queue(number, timeout):
        with (
            plumeria.Client(name=str(number)) as waiter,
            waiter.lock(name, timeout=timeout, shared=True),
        ):
            pass

    watch, events = client.watch(name), []
    with client.lock(name):
        assert next(watch).lock.holders
        for number in range(3):
            in_thread(functools.partial(wait_in_queue, number, TIMEOUT))
            events.append(next(watch))
        assert events[-1].lock == client.inspect(name)
    assert events[2].lock.waiters[0] is events[0].lock.waiters[0]
    while events[-1].lock.holders or events[-1].lock.waiters:
        events.append(next(watch))
    queues = ["".join(it.client for it in event.lock.waiters) for event in events]
    assert queues[:7] == ["0", "01", "012", "012", "12", "2", ""]
    assert [it.client for it in events[6].lock.holders] == ["0", "1", "2"]


def test_a_watch_reads_the_state_again_if_an_interrupt_drops_a_change(client, name):
    watch = client.watch(name)
    assert next(watch).kind == "state"
    with client.lock(name) as held:
        held.publish("here")
        plumeria._waiting.wait(watch._native.next())
        event = next(watch)
        assert (event.kind, event.lock.value) == ("state", "here")


def test_a_prefix_watch_keeps_the_state(client, name):
    with client.lock(name + "/a", cache=False):
        watch = client.watch(name + "/", prefix=True)
        assert next(watch) == plumeria.WatchEvent("state", None)
        with client.lock(name + "/b", cache=True):
            assert next(watch).lock.name == name + "/b"
            assert list(watch.locks) == [name + "/a", name + "/b"]
    assert next(watch).kind == "released"
    assert list(watch.locks) == [name + "/b"]


def test_a_value_needs_a_valid_lock_and_has_a_limit(client, name):
    with client.lock(name) as held:
        held.publish("x" * 1024)
        with pytest.raises(plumeria.InvalidArgument, match="1024"):
            held.publish("x" * 1025)
    with pytest.raises(plumeria.LockLost):
        held.publish("late")


def test_a_close_ends_a_watch(client, name):
    watch = client.watch(name)
    next(watch)
    waiting = in_thread(lambda: next(watch))
    client.close()
    with pytest.raises(plumeria.Closed):
        waiting.result(TIMEOUT)


def test_a_signal_handler_that_ends_a_wait_loses_no_event(script):
    program = script("""
        import signal

        def interrupt_and_acquire():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            client.lock(NAME).acquire()

        signal.signal(signal.SIGINT, signal.default_int_handler)
        client = plumeria.Client()
        watch = client.watch(NAME)
        next(watch)
        try:
            threading.Timer(0.01, interrupt_and_acquire).start()
            next(watch)
        except KeyboardInterrupt:
            print(watch.poll(20).kind)
    """)
    assert program.finish() == ["granted"]


def test_a_watch_reports_a_lost_session_and_continues(script, client, name):
    program = script("""
        client = plumeria.Client(lease=2)
        client.lock(NAME + "/alive").acquire()
        for event in client.watch(NAME):
            print(event.kind, event.lock.value)
    """)
    assert program.line() == "state None"
    program.process.send_signal(signal.SIGSTOP)
    with client.lock(name + "/alive"), client.lock(name) as held:
        held.publish("new")
        program.process.send_signal(signal.SIGCONT)
        lines = list(iter(program.line, "resumed new"))
    assert lines[-2].startswith("silent") and lines[-1] == "state new"


def test_copies_of_the_program_in_the_tutorial_lose_no_update(tmp_path):
    command = [sys.executable, "-c", example("docs/tutorial.md", "fence")]
    subprocess.run(command, cwd=tmp_path, check=True)
    copies = [
        subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True)
        for _ in range(3)
    ]
    lines = sorted(copy.communicate()[0] for copy in copies)
    assert lines == [f"the counter is {n}\n" for n in (2, 3, 4)]


def test_the_cache_in_the_tutorial_reads_its_file_once_after_each_write(tmp_path):
    command = [sys.executable, "-c", example("docs/tutorial.md", "lru_cache")]
    output = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert output == "reading the file\n" * 2


def test_the_program_in_the_readme_takes_a_lock():
    command = [sys.executable, "-c", example("README.md", "plumeria.Client")]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert output.startswith("I hold orders/42 with fencing token")
