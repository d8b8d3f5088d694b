"""Tests clients behind real load balancers with the manual's configurations, in network namespaces."""

import resource
import subprocess

import pytest

import builds
import workers
from balancers import PORTS
from deployment import NETWORK, need_programs


def pytest_addoption(parser):
    faults = parser.getgroup("test_faults.py")
    faults.addoption("--holders", type=int, default=500, help="clients in Go behind each balancer")
    faults.addoption("--runs", type=int, default=6, help="processes of 'lockctl run' behind each balancer")
    faults.addoption("--balancers", nargs="+", choices=PORTS, default=list(PORTS))
    faults.addoption("--go-client", default=builds.CHECKOUT / "clients/go", help="folder of the Go library")


def pytest_configure(config):
    if workers.starts_tests(config):
        builds.build_drivers()
    workers.use_namespaces(config)


@pytest.fixture(scope="session", autouse=True)
def network():
    workers.need_namespaces()
    need_programs("ip", "haproxy")
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    subprocess.run(["sh", "-ec", NETWORK], check=True)


@pytest.fixture(autouse=True)
def logs(deployment):
    """pytest shows this output only for a test that has failed."""
    yield
    deployment.print_logs()
