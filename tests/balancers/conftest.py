"""Tests clients behind real load balancers with the manual's configurations, in network namespaces.

With `-n COUNT`, that many tests run in parallel, each in its own network.
"""

import resource
import subprocess
from pathlib import Path

import pytest

import builds
import holders
import workers
from balancers import PORTS
from deployment import NETWORK, need_programs


def pytest_addoption(parser):
    parser.addoption("--libraries", type=Path, default=builds.CHECKOUT, help="checkout with the client libraries")
    faults = parser.getgroup("test_faults.py")
    faults.addoption("--holders", type=int, default=500, help="clients in Go behind each balancer")
    faults.addoption("--runs", type=int, default=6, help="processes of 'lockctl run' behind each balancer")
    faults.addoption("--balancers", nargs="+", choices=PORTS, default=list(PORTS))
    situations = parser.getgroup("test_situations.py")
    situations.addoption("--repetitions", type=int, default=1, help="runs of each situation")


def pytest_configure(config):
    if workers.will_run_tests(config):
        holders.build(config.option.libraries.resolve())
    workers.use_namespaces(config)
    if config.option.tx and config.option.numprocesses:
        config.option.tx = config.option.tx[:1] * config.option.numprocesses
        # Each worker still receives its tests in file order.
        config.option.dist, config.option.maxschedchunk = "load", 1


def pytest_generate_tests(metafunc):
    if "repetition" in metafunc.fixturenames:
        metafunc.parametrize("repetition", range(1, metafunc.config.option.repetitions + 1))


def pytest_terminal_summary(terminalreporter):
    """Prints each test's `result` property, because a worker's output is shown only on failure."""
    reports = terminalreporter.getreports("passed") + terminalreporter.getreports("failed")
    for line in sorted(value for it in reports for key, value in it.user_properties if key == "result"):
        terminalreporter.write_line(line)


@pytest.fixture(scope="session", autouse=True)
def network():
    workers.require_namespaces()
    need_programs("ip", "ss", "haproxy")
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    subprocess.run(["sh", "-ec", NETWORK], check=True)


@pytest.fixture(autouse=True)
def logs(deployment):
    """pytest shows this output only if the test fails."""
    yield
    deployment.print_logs()
