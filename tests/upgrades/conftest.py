"""Runs each test with each of the selected earlier versions."""

import subprocess
from pathlib import Path

import pytest

import builds
from members import Version

HERE = Path(__file__).parent


def pytest_addoption(parser):
    parser.addoption(
        "--earlier",
        metavar="REVISION",
        help="a Git revision, or 'all' for each line of tests/upgrades/versions; by default its last line",
    )


def pytest_generate_tests(metafunc):
    released = [line.split()[0] for line in (HERE / "versions").read_text().splitlines()]
    choice = metafunc.config.option.earlier or released[-1]
    metafunc.parametrize("old", released if choice == "all" else [choice], indirect=True, scope="session")


@pytest.fixture(scope="session")
def old(request):
    return Version(subprocess.check_output([HERE / "build", request.param], text=True).strip())


@pytest.fixture
def new():
    return Version(str(builds.PROGRAMS))
