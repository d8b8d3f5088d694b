import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg
import pytest
from redis import Redis

import builds
import servers
from harness import HERE, Processes, until
from plumeria import Client
from plumeria.sql import create_table
from servers import LockCluster


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--locks", type=int, default=1000, help="claims under kills")


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[LockCluster]:
    with servers.lock_cluster(3) as cluster:
        monkeypatch.setenv("LOCK_ENDPOINTS", cluster.endpoints)
        monkeypatch.setenv("LOCK_CONFIG", os.devnull)
        yield cluster


@pytest.fixture
def client(cluster: LockCluster) -> Iterator[Client]:
    with Client(cluster.endpoints.split(","), lease=600) as client:
        yield client


@pytest.fixture(scope="session")
def node_modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the directory with the libraries of package.json."""
    # Node also looks in the parent of each test's directory.
    builds.copy_node_package(tmp_path_factory.getbasetemp() / "node_modules/plumeria")
    directory = builds.cache("queues")
    shutil.copy(HERE / "package.json", directory)
    install = ["npm", "install", "--silent", "--ignore-scripts", "--no-audit"]
    subprocess.run(install, cwd=directory, check=True)
    return directory / "node_modules"


@pytest.fixture
def db(monkeypatch: pytest.MonkeyPatch) -> Iterator[psycopg.Connection]:
    """`done` counts how many times an order was marked."""
    with servers.postgresql() as url, psycopg.connect(url, autocommit=True) as db:
        monkeypatch.setenv("DATABASE_URL", url)
        create_table(db)
        db.execute("CREATE TABLE wanted (id INT PRIMARY KEY, done INT DEFAULT 0)")
        yield db


@pytest.fixture
def processes(
    tmp_path: Path, node_modules: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Processes]:
    (tmp_path / "node_modules").symlink_to(node_modules)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(HERE), prepend=os.pathsep)
    monkeypatch.setenv("C_FORCE_ROOT", "1")
    processes = Processes()
    yield processes
    for name in reversed(list(processes.running)):
        processes.kill(name)
    log = Path("log").read_text()
    print(log[-4000:], file=sys.stderr)
    assert "plt1_" not in log, "the log has a ticket"


@pytest.fixture
def broker(processes: Processes, monkeypatch: pytest.MonkeyPatch) -> Iterator[Redis]:
    server = shutil.which("valkey-server") or "redis-server"
    # Socket paths must be short.
    with TemporaryDirectory() as directory:
        socket = f"{directory}/socket"
        monkeypatch.setenv("BROKER_SOCKET", socket)
        options = ["--port", "0", "--unixsocket", socket, "--save", ""]
        processes.start("broker", [server, *options, "--logfile", "broker.log"])
        until("the broker listens", Path(socket).exists)
        with Redis(unix_socket_path=socket, socket_timeout=None) as broker:
            yield broker
