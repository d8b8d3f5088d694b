"""Setup shared by all suites in this directory."""

import importlib.metadata
import os
import re
import signal
from pathlib import Path

import pytest

HERE = Path(__file__).parent

# These suites are slow or start their own kind of workers, so each runs on its own, and only when listed on the command
# line.
collect_ignore = ["balancers", "chart", "drill", "hosts", "queues", "site", "spring", "stored", "tutorial", "upgrades"]


def pytest_configure():
    # The user's variables must not direct a test to another server.
    for variable in list(os.environ):
        if variable.startswith(("LOCK_", "PG", "AWS_")):
            del os.environ[variable]
    # With this handler, pytest still tears down the fixtures, which stop the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_collect_directory(path, parent):
    if path.parent == HERE and missing_packages(path):
        return SuiteWithoutPackages.from_parent(parent, path=path)
    return None


class SuiteWithoutPackages(pytest.File):
    """Reports a suite as skipped. As a directory, it would already fail at the imports of its conftest.py."""

    def collect(self):
        missing = ", ".join(missing_packages(self.path))
        pytest.skip(f"no {missing}; install its requirements.txt, or use tests/pytest")


def missing_packages(suite: Path) -> list[str]:
    requirements = suite / "requirements.txt"
    if not requirements.exists():
        return []
    packages = re.findall(r"^[\w-]+", requirements.read_text(), re.MULTILINE)
    return [name for name in packages if not list(importlib.metadata.distributions(name=name))]
