"""Runs each scenario with each driver, on a cluster of its own."""

from pathlib import Path

import pytest

import builds
import stage as stages
import workers
from cluster import Cluster

# This is a measurement, so it runs only when its file is listed on the command line.
collect_ignore = ["test_kills.py"]


def pytest_addoption(parser):
    parser.addoption(
        "--driver",
        action="append",
        help="a language, or the path of another driver; by default all five languages",
    )
    parser.addoption(
        "--one-address",
        action="store_true",
        help="each client goes through a member that forwards",
    )


def pytest_configure(config):
    Cluster.has_one_address = config.option.one_address
    if workers.will_run_tests(config):
        builds.build_drivers()


def pytest_generate_tests(metafunc):
    drivers = metafunc.config.option.driver or builds.LANGUAGES
    metafunc.parametrize("stage", drivers, indirect=True)


@pytest.fixture
def stage(request):
    if request.param in builds.LANGUAGES:
        driver = builds.DRIVERS / request.param
        if not driver.exists():
            pytest.skip(f"the tool for {request.param} is missing")
    else:
        driver = Path(request.param).absolute()
    with stages.stage(str(driver)) as made:
        yield made
        # pytest shows this only if the test fails.
        print(made.client_logs())
