"""`plumeria.testing` and the pytest fixtures."""

import asyncio
import inspect
import os
import shutil
import socket
import subprocess
import sys
import sysconfig

import pytest
from support import TIMEOUT, until

import plumeria
import plumeria.sql
from plumeria.testing import Cluster, FakeAsyncHeld, FakeHeld, find_program


def is_listening(endpoint):
    host, port = endpoint.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.mark.parametrize(
    "public",
    [
        *(getattr(plumeria, name) for name in plumeria.__all__),
        *(getattr(plumeria.sql, name) for name in plumeria.sql.__all__),
        Cluster,
        FakeAsyncHeld,
        FakeHeld,
    ],
)
def test_mocks_and_frameworks_can_evaluate_the_public_annotations(public):
    inspect.get_annotations(public)
    for name, method in inspect.getmembers(public, inspect.isfunction):
        if name.startswith("__") or not name.startswith("_"):
            inspect.signature(method)


def test_a_stopped_member_comes_back_with_its_locks(name):
    with Cluster() as cluster, plumeria.Client(cluster.endpoints, lease=3600) as client:
        with client.lock(name) as held:
            cluster.stop_member(1)
            assert not is_listening(cluster.endpoints[0])
            cluster.start_member(1)
            with plumeria.Client(cluster.endpoints, connect_timeout=TIMEOUT) as other:
                assert other.inspect(name).holders[0].token == held.token
        with pytest.raises(plumeria.PlumeriaError, match="'stop 2' failed"):
            cluster.stop_member(2)
    with pytest.raises(plumeria.PlumeriaError, match="has exited"):
        cluster.start_member(1)


def test_only_a_client_of_a_running_test_cluster_ignores_the_variables(monkeypatch):
    monkeypatch.setenv("LOCK_CREDENTIALS", "of another cluster")
    with Cluster() as cluster, plumeria.Client(cluster.endpoints) as client:
        assert not client.inspect("a").holders
    with pytest.raises(plumeria.InvalidArgument, match="LOCK_CREDENTIALS"):
        plumeria.Client(cluster.endpoints)


def test_a_lost_session_stays_the_cause_after_the_client_has_dropped_it(
    cluster, client, name
):
    lock = client.lock(name)
    with pytest.raises(plumeria.LockLost, match="session expired"), lock:
        for _ in range(3):
            cluster.lose_locks(client)
            with client.lock(f"{name}/next"):
                pass


def test_the_environments_scripts_directory_is_searched_before_path(
    tmp_path, monkeypatch
):
    (tmp_path / "lock-server").symlink_to(shutil.which("lock-server"))
    monkeypatch.setattr(sysconfig, "get_path", {"scripts": str(tmp_path)}.get)
    assert find_program("lock-server") == str(tmp_path / "lock-server")
    assert find_program("lockctl") == shutil.which("lockctl")


@pytest.mark.plumeria(members=3)
def test_the_fixture_serves_clients_without_endpoints(plumeria_client, name):
    assert len(os.environ["LOCK_ENDPOINTS"].split(",")) == 3
    with plumeria_client.lock(name), plumeria.Client() as other:
        assert not other.lock(name).acquire(blocking=False)


def test_a_test_cluster_reports_why_it_fails_to_start():
    with pytest.raises(plumeria.PlumeriaError, match="'no-such-server' was not found"):
        Cluster(program="no-such-server")
    with pytest.raises(plumeria.PlumeriaError, match="--replicas"):
        Cluster(10)


def test_a_test_cluster_exits_when_its_parent_process_is_killed(script):
    program = script("""
        import plumeria.testing
        cluster = plumeria.testing.Cluster()
        print(cluster.endpoints[0])
        time.sleep(3600)
    """)
    endpoint = program.line()
    program.kill()
    until(lambda: not is_listening(endpoint))


def test_a_forked_child_leaves_the_cluster_to_its_parent(script):
    program = script("""
        import signal, plumeria.testing
        with plumeria.testing.Cluster() as cluster:
            if os.fork() == 0:
                signal.alarm(30)
                sys.exit()
            print(os.wait()[1])
            if os.fork() == 0:
                try:
                    cluster.stop_member(1)
                except plumeria.PlumeriaError as error:
                    print(error)
                sys.exit()
            print(os.wait()[1])
            with plumeria.Client(cluster.endpoints) as client:
                client.connect()
    """)
    refusal = "'stop 1' failed: the parent process owns the cluster"
    assert program.finish() == ["0", refusal, "0"]


@pytest.mark.parametrize("outage", ["stop_member(1)", "stop()"])
def test_the_fixture_does_not_wait_for_a_stopped_member(tmp_path, outage):
    # With this lease, a close that waits for a primary exceeds the timeout.
    (tmp_path / "test_it.py").write_text(f"""
import functools, plumeria, plumeria.pytest_plugin
plumeria.pytest_plugin.Client = functools.partial(plumeria.Client, lease=3600)
def test_it(plumeria_cluster, plumeria_client):
    plumeria_client.lock("a").acquire()
    plumeria_cluster.{outage}
""")
    command = [sys.executable, "-m", "pytest", "-q"]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=TIMEOUT)


def run_pytest(directory, text, *options):
    (directory / "test_it.py").write_text(f"import plumeria, pytest\n{text}")
    command = [sys.executable, "-m", "pytest", "-q", *options]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True).stdout


def test_a_module_scoped_fixture_can_use_a_shared_cluster(tmp_path):
    text = """
@pytest.fixture(scope="module")
def held(plumeria_cluster):
    with plumeria.Client() as client, client.lock("a") as held:
        yield held
def test_one(held, plumeria_client, plumeria_cluster):
    assert plumeria_client.inspect("a").holders
    plumeria_cluster.stop_member(1)
test_two = test_one
@pytest.mark.plumeria(members=3)
def test_three(): pass
def test_four(plumeria_cluster): pass
"""
    output = run_pytest(tmp_path, text, "-o", "plumeria_scope=module")
    assert (
        "3 passed, 1 error" in output and "cannot set the plumeria marker" in output
    ), output


def test_a_decorator_applied_at_import_time_reaches_no_other_cluster(tmp_path):
    text = """
job = plumeria.Client().lock("a")(lambda: None)
def test_with(plumeria_cluster):
    with pytest.raises(plumeria.InvalidArgument, match="another cluster"):
        job()
def test_without():
    job()
"""
    assert "2 passed" in run_pytest(tmp_path, text)


def test_a_fake_lock_is_valid_until_the_test_loses_it():
    held, awaited = FakeHeld("a", token=7), FakeAsyncHeld("b")
    assert isinstance(held, plumeria.Held) and isinstance(awaited, plumeria.AsyncHeld)
    held.publish("here")
    assert (held.name, held.token, held.value, held.valid) == ("a", 7, "here", True)
    assert not held.wait_lost(0) and not asyncio.run(awaited.wait_lost(0.01))
    held.lose(), awaited.lose()
    assert held.wait_lost() and asyncio.run(awaited.wait_lost()) and not held.valid_for
    for call in [held.check, held.confirm, lambda: asyncio.run(awaited.confirm())]:
        with pytest.raises(plumeria.LockLost):
            call()
