"""Gives each test a copy of a fixture, and the current binaries to open it with."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import builds
import host
import workers
from cluster import Cluster, unpack

WORKERS = 3


def pytest_configure(config: pytest.Config) -> None:
    workers.use_namespaces(config)
    if config.option.tx:
        config.option.tx *= WORKERS
        config.option.dist = "load"


@pytest.fixture
def network() -> None:
    """For fixtures that contain TCP addresses."""
    workers.require_namespaces()
    host.enable_loopback()


@pytest.fixture
def copy_of() -> Iterator[Callable[..., Cluster]]:
    """Unpacks the fixture with this name. Its members are not started yet."""
    with contextlib.ExitStack() as stack:
        # /tmp can be on tmpfs, where a member rejects a store that was made for a disk.
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=builds.cache("stored"))))

        def copy(name: str, size: int | None = None, durability: str = "nvm") -> Cluster:
            unpack(name, directory)
            if memories := list(directory.glob("memory-?")):
                workers.require_namespaces()
                durability = "ring"
                stack.enter_context(host.fixture_boot_id(directory))
                for memory in memories:
                    stack.enter_context(host.in_memory(memory))
            cluster = Cluster(directory, builds.PROGRAMS, size or len(list(directory.glob("data-?"))) or 1, durability)
            stack.callback(cluster.kill)
            return cluster

        yield copy
