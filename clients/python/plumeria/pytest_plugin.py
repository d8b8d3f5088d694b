"""Fixtures for pytest, which finds this module through an entry point."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from plumeria import Client, Unavailable
from plumeria.testing import Cluster

_TLS_VARIABLES = ["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA", "LOCK_TLS_CLUSTER"]


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marker."""
    marker = "plumeria(members=1): the size of the fixture plumeria_cluster"
    config.addinivalue_line("markers", marker)


@pytest.fixture
def plumeria_cluster(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster]:
    """A new `Cluster`. Clients that the test makes without endpoints use it.

    It has one member, or as many as `@pytest.mark.plumeria(members=3)` asks for.
    """
    marker = request.node.get_closest_marker("plumeria")
    with Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster:
        monkeypatch.setenv("LOCK_ENDPOINTS", ",".join(cluster.endpoints))
        for variable in _TLS_VARIABLES:
            monkeypatch.delenv(variable, raising=False)
        yield cluster


@pytest.fixture
def plumeria_client(plumeria_cluster: Cluster) -> Iterator[Client]:
    """A `Client` of `plumeria_cluster`."""
    with contextlib.suppress(Unavailable), Client(plumeria_cluster.endpoints) as client:
        yield client
        if not plumeria_cluster._is_complete():
            # Without a primary, the close would wait for a lease.
            client._session.detach_session()
