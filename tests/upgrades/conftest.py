"""The previous version, and this one."""

import subprocess
from pathlib import Path

import pytest

import builds
from members import Version


@pytest.fixture(scope="session")
def old():
    return Version(Path(subprocess.check_output([Path(__file__).parent / "build"], text=True).strip()))


@pytest.fixture
def new():
    return Version(builds.PROGRAMS)
