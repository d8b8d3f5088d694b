import contextlib
import os
import uuid

import pytest
from support import Script

import plumeria
from plumeria.testing import Cluster

# These files need large packages or run other projects' tests, so they run only when
# listed on the command line.
collect_ignore = [
    f"test_{it}.py" for it in ("cpython", "frameworks", "servers", "tooz")
]


@pytest.fixture(scope="session", autouse=True)
def empty_directory(tmp_path_factory):
    """In clients/python, `python -c` would import the source, not the built package."""
    with contextlib.chdir(tmp_path_factory.mktemp("cwd")):
        yield


@pytest.fixture(scope="session", autouse=True)
def cluster():
    """All clients, scripts and lockctl find this cluster through LOCK_ENDPOINTS."""
    for variable in [name for name in os.environ if name.startswith("LOCK_")]:
        del os.environ[variable]
    with Cluster() as cluster:
        os.environ["LOCK_ENDPOINTS"] = ",".join(cluster.endpoints)
        yield cluster


@pytest.fixture
def own_cluster(monkeypatch):
    """Replaces the cluster for a test that stops its member."""
    with Cluster() as cluster:
        monkeypatch.setenv("LOCK_ENDPOINTS", ",".join(cluster.endpoints))
        yield cluster


@pytest.fixture
def name():
    return f"test/{uuid.uuid4()}"


@pytest.fixture
def client():
    with plumeria.Client(name="first") as client:
        yield client


@pytest.fixture
def other():
    with plumeria.Client(name="second") as client:
        yield client


@pytest.fixture
def script(name, tmp_path):
    """Starts Python scripts, which find the test's lock name in NAME."""
    started = []

    def start(text):
        started.append(Script(text, name, tmp_path / f"script{len(started)}.py"))
        return started[-1]

    yield start
    for program in started:
        program.kill()
