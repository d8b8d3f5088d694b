"""Forks, signals and process exit. The one-hour lease proves that a lock was released
and did not just expire.
"""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support import is_free, members, until

from plumeria.testing import Cluster


def test_a_forked_child_cannot_use_the_lock_of_its_parent(script):
    program = script("""
        client = plumeria.Client()
        lock = client.rlock(NAME)
        try:
            with lock as held:
                if child := os.fork():
                    os.waitpid(child, 0)
                    print("parent", held.valid, client.inspect(NAME).holders[0].pid)
                else:
                    print("child", held.valid, held.valid_for, lock.acquire(False))
        except plumeria.LockLost as error:
            print(error)
    """)
    child, error, parent = program.finish()
    assert child == "child False 0.0 False"
    assert "belongs to the parent process" in error
    assert parent == f"parent True {program.process.pid}"


def test_two_children_of_one_parent_get_different_sessions(script):
    program = script("""
        client = plumeria.Client(lease=3600)
        client.connect()
        for _ in range(2):
            if not (child := os.fork()):
                print(client.lock(NAME).acquire(blocking=False))
                os._exit(0)
            os.waitpid(child, 0)
    """)
    assert program.finish() == ["True", "False"]


def connections_of(pid):
    """The local and remote address of each established TCP connection over IPv4."""
    files = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.add(os.readlink(descriptor))
    rows = map(str.split, Path(f"/proc/{pid}/net/tcp").read_text().splitlines())
    own = (row for row in rows if f"socket:[{row[9]}]" in files)
    return {(local, remote) for _, local, remote, state, *_ in own if state == "01"}


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_forked_child_leaves_the_spare_connections_of_its_parent_intact(script):
    with Cluster(3) as own:
        program = script(f"""
            import logging
            logging.disable(logging.WARNING)
            client = plumeria.Client({own.endpoints!r})
            with client.lock(NAME) as held:
                input()
                if not (child := os.fork()):
                    with client.lock(NAME + "/child"):
                        pass
                    client.close()
                    os._exit(0)
                print(os.waitpid(child, 0)[1])
                input()
                with client.lock(NAME + "/parent"):
                    print(held.valid)
                input()
        """)
        pid = program.process.pid
        until(lambda: len(connections_of(pid)) == 3)
        before = connections_of(pid)
        program.go_on()
        assert program.line() == "0"

        own.stop_member(next(m["id"] for m in members(own) if m["role"] == "primary"))
        program.go_on()
        assert program.line() == "True"
        after = connections_of(pid)
        assert len(after) == 2 and after < before
        program.go_on()
        assert program.finish() == []


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_multiprocessing_children_exclude_each_other_and_give_locks_back(
    script, client, name, method
):
    program = script(f"""
        import multiprocessing

        def add(client, counter):
            for _ in range(30):
                with client.lock(NAME):
                    seen = counter.value
                    time.sleep(0.0005)
                    counter.value = seen + 1

        if __name__ == "__main__":
            context = multiprocessing.get_context({method!r})
            client, counter = plumeria.Client(lease=3600), context.RawValue("i")
            add(client, counter)
            arguments = dict(target=add, args=(client, counter))
            children = [context.Process(**arguments) for _ in range(3)]
            for child in children:
                child.start()
            add(client, counter)
            for child in children:
                child.join()
            add(client, counter)
            print(counter.value)
    """)
    assert program.finish() == ["180"]
    assert is_free(client, name)


def test_children_work_although_threads_of_the_parent_were_busy_at_the_fork(script):
    program = script("""
        client = plumeria.Client(on_revoke=lambda revocation: None)
        stop = threading.Event()

        def churn(number):
            while not stop.is_set():
                with client.lock(f"{NAME}/{number % 2}", cache=False, max_hold=60):
                    pass

        threads = [threading.Thread(target=churn, args=[n]) for n in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(25):
            if not (child := os.fork()):
                with client.lock(NAME, timeout=50):
                    pass
                client.close()
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0
        stop.set()
    """)
    assert program.finish() == []


ENDINGS = {
    "cached": "with client.lock(NAME, cache=True): pass",
    "held": "client.lock(NAME).acquire()",
    "exit": "with client.lock(NAME) as held: held.valid_for; sys.exit(0)",
    "asyncio": """
        import asyncio
        asyncio.run(plumeria.AsyncClient(lease=3600).lock(NAME).acquire())
    """,
    "daemon threads": """
        def lead():
            with client.lock(NAME) as held:
                while held.valid_for:
                    inside.set()
                print("the lock went back under a running thread")
        inside = threading.Event()
        for _ in range(2):
            threading.Thread(target=lead, daemon=True).start()
        inside.wait()
    """,
    "atexit": """
        import atexit
        atexit.register(client.lock(NAME).acquire)
    """,
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_process_gives_its_locks_back_on_exit(script, client, name, ending):
    text = ENDINGS[ending].strip()
    program = script(f"""
        client = plumeria.Client(lease=3600)
        {text}
    """)
    assert program.finish() == []
    assert is_free(client, name)


def test_a_process_exits_while_daemon_threads_wait_in_native_code(script, client, name):
    with client.lock(name):
        program = script("""
            class SlowExit:
                def __del__(self, sleep=time.sleep):
                    sleep(0.2)

            def ask():
                try:
                    while True:
                        try:
                            client.lock(NAME).acquire(timeout=0.04)
                        except plumeria.LockTimeout:
                            pass
                except plumeria.Closed:
                    pass

            client = plumeria.Client()
            client.connect()
            # The waits end while the interpreter removes its modules.
            sys.modules["slow_exit"] = SlowExit()
            for _ in range(8):
                threading.Thread(target=ask, daemon=True).start()
        """)
        assert program.finish() == []


def test_a_process_runs_its_hook_on_exit(script, client, name):
    program = script("""
        client = plumeria.Client(lease=3600, on_revoke=lambda lock: print(lock.name))
        with client.lock(NAME):
            pass
    """)
    assert program.finish() == [name]
    assert is_free(client, name)


def test_ctrl_c_interrupts_a_wait_and_leaves_the_queue(script, client, name):
    with client.lock(name):
        program = script("""
            import signal
            signal.signal(signal.SIGINT, signal.default_int_handler)
            client = plumeria.Client()
            try:
                with client.lock(NAME):
                    print("two holders")
            except KeyboardInterrupt:
                print("interrupted")
            sys.stdin.readline()
        """)
        until(lambda: client.inspect(name).waiters)
        program.process.send_signal(signal.SIGINT)
        assert program.line() == "interrupted"
        until(lambda: not client.inspect(name).waiters)
        assert program.finish() == []


def test_a_call_that_keeps_the_gil_loses_no_lock(script):
    program = script("""
        import ctypes
        with plumeria.Client(lease=3).lock(NAME) as held:
            ctypes.PyDLL(None).sleep(5)
            print(held.valid)
    """)
    assert program.finish() == ["True"]


def test_raising_an_error_for_the_first_time_works_without_imports():
    program = """
import sys, plumeria
client = plumeria.Client()
sys.modules["plumeria.errors"] = None
try:
    client.lock("").acquire()
except plumeria.InvalidArgument:
    print("raised")
"""
    assert (
        subprocess.check_output([sys.executable, "-c", program], text=True)
        == "raised\n"
    )
