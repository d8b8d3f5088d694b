"""Tests the guide's recipes and every library's fence against real servers.

The tests use the servers that they find in PATH: postgres (also in
/usr/lib/postgresql), pgbouncer, mysqld, mariadbd, valkey-server or redis-server, weed.

test_calls.py uses each adapter on one server, and the scenarios use one adapter of each
language. FENCING_ADAPTERS=all adds the other adapters and servers, their oldest
versions, PgBouncer, the web applications, and the alert in Prometheus.
"""

import contextlib
import os
import signal
import uuid

import pytest

import plumeria
import servers
import stores
from adapters import wants_all
from holders import Holder

# These files run only if their variables are set, or if they are listed on the command
# line.
collect_ignore = ["test_soak.py"]
collect_ignore += [] if wants_all() else ["test_alert.py", "test_applications.py"]
collect_ignore += [] if "OUTAGES" in os.environ else ["test_job_outages.py"]


def pytest_addoption(parser):
    soak = parser.getgroup("test_soak.py")
    soak.addoption("--minutes", type=float, default=1, help="open pauses add to it")
    soak.addoption(
        "--seed",
        type=int,
        help="chooses the faults and the transfers; random by default",
    )
    soak.addoption(
        "--careless",
        metavar="FOLDER",
        help="add a careless operator, who rolls back to the lock-server in FOLDER",
    )
    soak.addoption(
        "--no-fence", action="store_true", help="use only the locks, which must fail"
    )


@pytest.fixture(scope="session")
def server():
    """Starts each kind of server on first use."""
    starts = {
        "postgresql": servers.postgresql,
        "mysql": lambda: servers.mysql("mysqld"),
        "mariadb": lambda: servers.mysql("mariadbd"),
        "sqlite": contextlib.nullcontext,
        "valkey": servers.valkey,
        "s3": servers.seaweedfs,
    }
    started = {}
    with contextlib.ExitStack() as stack:

        def get(kind):
            if kind not in started:
                started[kind] = stack.enter_context(starts[kind]())
            return started[kind]

        yield get


@pytest.fixture
def store(request, server, tmp_path):
    """Account 7 with a balance of 100, in the kind of store that the test asks for."""
    try:
        address = server(request.param)
    except servers.Missing as missing:
        pytest.skip(f"{request.node.name}: {missing}")
    with contextlib.ExitStack() as stack:
        yield stores.KINDS[request.param](address, tmp_path, stack)


@pytest.fixture(scope="session")
def cluster():
    with servers.lock_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with plumeria.Client(cluster.endpoints.split(",")) as client:
        yield client


@pytest.fixture
def name():
    return f"test/{uuid.uuid4()}"


@pytest.fixture
def start(store, cluster, tmp_path):
    """Starts a `Holder` that finds the store and the lock cluster."""
    started = []

    def start(recipe, pause=None, lease=None, endpoints=cluster.endpoints):
        variables = store.variables | {"LOCK_ENDPOINTS": endpoints}
        started.append(Holder(recipe, pause, lease, tmp_path, variables))
        return started[-1]

    yield start
    for holder in started:
        holder.process.kill()
        holder.process.wait()


@pytest.fixture
def race(start, cluster, client):
    """Pauses one holder until a second one has the lock. Returns both once they have
    exited.

    With `overlap`, the second holder has read but not yet written when the first
    resumes. A holder that pauses before its commit blocks the other one in the store.
    """

    def take_lock_away():
        """To the store, this looks the same as an expired lease, but it is faster."""
        for holder in client.inspect("accounts/7").holders:
            token = f"--token={holder.token}"
            cluster.lockctl("force-release", "--now", token, "accounts/7")

    def race(recipe, pause, overlap):
        first = start(recipe, pause)
        first.wait_until_paused()
        take_lock_away()
        second = start(recipe, "write" if overlap else None)
        second.run_as_far_as_possible(pause == "commit")
        first.process.send_signal(signal.SIGCONT)
        first.run_as_far_as_possible(False)
        second.finish()
        first.finish()
        return first, second

    return race
