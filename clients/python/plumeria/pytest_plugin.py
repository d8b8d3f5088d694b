"""pytest fixtures, loaded automatically through an entry point."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from plumeria import Client, Unavailable
from plumeria._session import Session
from plumeria.testing import Cluster

_TLS_VARIABLES = ["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA", "LOCK_TLS_CLUSTER"]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Registers the `plumeria_scope` option."""
    meaning = "scope of the fixture plumeria_cluster, such as module or session"
    parser.addini("plumeria_scope", meaning, default="function")


def pytest_configure(config: pytest.Config) -> None:
    """Registers the `plumeria` marker."""
    marker = "plumeria(members=1): the size of the fixture plumeria_cluster"
    config.addinivalue_line("markers", marker)


def _scope(fixture_name: str, config: pytest.Config) -> Any:
    # An application can import the fixtures without loading the plugin.
    with contextlib.suppress(ValueError):
        return config.getini("plumeria_scope")
    return "function"


@pytest.fixture(scope=_scope)
def plumeria_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A `Cluster`, used by any client that the test creates without endpoints.

    It has one member, unless you set a size with `@pytest.mark.plumeria(members=3)`.
    Each test gets a new cluster, unless the `plumeria_scope` option sets a wider scope.
    """
    marker = request.node.get_closest_marker("plumeria")
    with (
        Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster,
        pytest.MonkeyPatch.context() as own,
    ):
        # Two `MonkeyPatch` objects could undo changes to one variable in the wrong
        # order.
        is_shared = request.scope != "function"
        patch = own if is_shared else request.getfixturevalue("monkeypatch")
        patch.setenv("LOCK_ENDPOINTS", ",".join(cluster.endpoints))
        for variable in ["LOCK_CREDENTIALS", *_TLS_VARIABLES]:
            patch.delenv(variable, raising=False)
        own.setattr(Session, "test_endpoints", ",".join(cluster.endpoints))
        yield cluster


@pytest.fixture
def plumeria_client(plumeria_cluster: Cluster) -> Iterator[Client]:
    """A `Client` for `plumeria_cluster`."""
    with contextlib.suppress(Unavailable), Client(plumeria_cluster.endpoints) as client:
        yield client
        if not plumeria_cluster._all_members_running():
            # Without a primary, `close` would wait for a whole lease.
            client._session.detach_session()


@pytest.fixture(autouse=True)
def _plumeria_sharing(request: pytest.FixtureRequest) -> Iterator[None]:
    """Restarts a shared cluster's members, and rejects a marker it would ignore."""
    scope = _scope("", request.config)
    shared = {"class": pytest.Class, "module": pytest.Module, "package": pytest.Package}
    marked = next(request.node.iter_markers_with_node("plumeria"), None)
    if marked and scope != "function":
        owner = request.node.getparent(shared.get(scope, pytest.Session))
        if owner and marked[0] not in owner.listchain():
            pytest.fail(
                f"the cluster is shared by the whole {scope}, so a test cannot set "
                "the plumeria marker; apply the marker to the whole scope instead"
            )
    if scope == "function" or "plumeria_cluster" not in request.fixturenames:
        yield
        return
    cluster: Cluster = request.getfixturevalue("plumeria_cluster")
    stopped_before = set(cluster._stopped_members)
    yield
    for number in sorted(cluster._stopped_members - stopped_before):
        cluster.start_member(number)
