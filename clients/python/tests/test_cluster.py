"""Settings, TLS, and clusters that fail."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
from collections.abc import Iterator

import pytest
from support import TIMEOUT, in_thread, members, until

import plumeria
from plumeria.testing import Cluster


@pytest.fixture
def closed_port():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{unused.getsockname()[1]}"


@contextlib.contextmanager
def stopped(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def test_without_a_cluster_no_call_claims_that_the_lock_is_in_use(closed_port, name):
    lock = plumeria.Client(closed_port, connect_timeout=0.3).lock(name)
    for call in (lock.acquire, lambda: lock.acquire(blocking=False), lock.__enter__):
        with pytest.raises(plumeria.Unavailable, match=closed_port):
            call()


def test_a_timeout_limits_the_search_for_a_primary(closed_port, name):
    client = plumeria.Client(closed_port, connect_timeout=3600)
    with pytest.raises(plumeria.LockTimeout, match="no primary"):
        with client.lock(name, timeout=0.1):
            pass
    waiter = in_thread(client.connect)
    client.close()
    with pytest.raises(plumeria.Closed):
        waiter.result(TIMEOUT)


def test_environment_variables_tolerate_env_file_formatting(cluster, monkeypatch):
    monkeypatch.setenv("LOCK_ENDPOINTS", f'\ufeff"{cluster.endpoints[0]}, "\r')
    with plumeria.Client() as client:
        client.connect()
    monkeypatch.setenv("LOCK_ENDPOINTS", "localhost:x")
    with pytest.raises(plumeria.InvalidArgument, match="LOCK_ENDPOINTS"):
        plumeria.Client()
    with plumeria.Client(cluster.endpoints) as client:
        client.connect()


def test_a_member_with_tls_serves_only_what_its_rules_allow(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certs = ["lock-server", "certs", "tls", "--member", "1", "--client", "me"]
    certs.append("--name=my_cluster")
    monkeypatch.setenv("LOCK_TLS_CLUSTER", "my_cluster")
    subprocess.run(certs, check=True, capture_output=True)
    rule = '[[rule]]\nclient = "me"\nprefix = "mine/"\nmay = ["acquire", "list"]\n'
    rule += "quota = { sessions = 1, watches = 0, marks = 0 }\n"
    (tmp_path / "rules.toml").write_text(rule)
    with socket.create_server(("127.0.0.1", 0)) as free:
        endpoint = f"127.0.0.1:{free.getsockname()[1]}"
    flags = "--tls-cert=tls/member-1.crt --tls-key=tls/member-1.key --tls-ca=tls/ca.crt"
    flags += " --name=my_cluster"
    flags += f" --id=1 --cluster=1={endpoint} --data-dir=data --allow-volatile"
    flags += " --auto-init"
    member = subprocess.Popen(
        ["lock-server", *flags.split(), "--access-rules=rules.toml"]
    )
    try:
        monkeypatch.setenv("LOCK_TLS_CA", "tls/ca.crt")
        with pytest.raises(plumeria.InvalidArgument, match=r"member-1\.key"):
            plumeria.Client(tls_cert="tls/me.crt", tls_key="tls/member-1.key")
        files = {"tls_cert": tmp_path / "tls/me.crt", "tls_key": "tls/me.key"}
        with plumeria.Client(endpoint, connect_timeout=TIMEOUT, **files) as client:
            monkeypatch.chdir("/")
            with client.lock("mine/a") as held:
                assert held.valid
            with pytest.raises(PermissionError, match="yours/a"):
                client.lock("yours/a").acquire()
            monkeypatch.chdir(tmp_path)
            second = plumeria.Client(endpoint, connect_timeout=TIMEOUT, **files)
            for beyond_quota in (
                lambda: second.lock("mine/a").acquire(blocking=False),
                lambda: next(iter(client.watch("mine/a"))),
                lambda: client.run_once("mine/job", print, period=3600),
            ):
                with pytest.raises(plumeria.LimitReached, match="quota"):
                    beyond_quota()
        monkeypatch.delenv("LOCK_TLS_CA")
        with pytest.raises(plumeria.Unavailable, match="TLS"):
            plumeria.Client(endpoint, connect_timeout=2).connect()
    finally:
        member.kill()
        member.wait()


def test_a_holder_and_a_follower_learn_that_the_cluster_hangs(name):
    with Cluster() as cluster, plumeria.Client(cluster.endpoints, lease=2) as client:
        pid, lock = members(cluster)[0]["pid"], client.lock(name)
        assert lock.acquire()
        watch = client.watch(name + "/leader")
        assert next(watch).kind == "state"
        with stopped(pid):
            assert lock.held.wait_lost(TIMEOUT)
            assert watch.poll(TIMEOUT).kind == "silent"
            with pytest.raises(plumeria.LockLost):
                lock.release()
            with pytest.raises(plumeria.Unavailable):
                lock.acquire(blocking=False)
        until(lambda: watch.poll(TIMEOUT).kind == "resumed")
        assert lock.acquire()


def test_a_waiter_that_exits_while_the_primary_hangs_leaves_the_queue(script, name):
    with Cluster(3) as own, plumeria.Client(own.endpoints) as client:
        with client.lock(name):
            program = script(f"""
                import signal
                signal.signal(signal.SIGINT, signal.default_int_handler)
                # A busy machine can need more than the usual limit for a failover.
                plumeria._exit._CONFIRM_MAX_MS = 20_000
                client = plumeria.Client({own.endpoints}, lease=3600)
                try:
                    client.lock(NAME).acquire()
                except KeyboardInterrupt:
                    pass
            """)
            until(lambda: client.inspect(name).waiters)
            pid = next(m["pid"] for m in members(own) if m["role"] == "primary")
            with stopped(pid):
                program.process.send_signal(signal.SIGINT)
                assert program.finish() == []
                assert not client.inspect(name).waiters


def test_a_watch_reports_a_cluster_that_has_lost_its_data(
    tmp_path: pathlib.Path,
) -> None:
    endpoint = f"127.{os.getpid() % 250 + 2}.7.7:9102"

    @contextlib.contextmanager
    def member(tokens: str) -> Iterator[None]:
        flags = f"--id=1 --cluster=1={endpoint} --allow-volatile --log-mib=4"
        flags += f" --data-dir={tokens} --tokens={tokens} --auto-init"
        with subprocess.Popen(["lock-server", *flags.split()], cwd=tmp_path) as process:
            try:
                yield
            finally:
                process.kill()

    with plumeria.Client(endpoint, lease=2, connect_timeout=TIMEOUT) as client:
        events = client.watch("a")
        with member("clock"):
            next(event for event in events if event.kind == "state")
        with member("counter"), pytest.raises(plumeria.Unavailable, match="lost data"):
            list(events)
