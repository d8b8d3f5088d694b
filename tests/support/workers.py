"""Lets a suite run in pytest-xdist workers, in their own namespaces if necessary.

The main process then runs no tests. It keeps access to the machine's network, so it builds and downloads what the
workers need.
"""

import os
import shlex
import shutil
import subprocess
import sys

import pytest

# An isolated network, private mounts, and processes that die with the worker. This does not need root.
UNSHARE = ["unshare", "--map-root-user", "--mount-proc", "--net", "--pid", "--fork", "--kill-child"]


def will_run_tests(config: pytest.Config) -> bool:
    """Whether this is the main process, and its command line does more than list tests or options."""
    is_worker = "PYTEST_XDIST_WORKER" in os.environ
    return not (is_worker or config.option.collectonly or config.option.help)


def use_workers(config: pytest.Config, count: int, wrapper: list[str]) -> None:
    """Starts each worker through the command `wrapper`. Call it in `pytest_configure`."""
    config.option.tx = [f"popen//python={shlex.join([*wrapper, sys.executable])}"] * count
    config.option.dist = "loadfile"


def use_namespaces(config: pytest.Config) -> None:
    """Runs all tests in one worker with namespaces, if the machine allows that. Call it in `pytest_configure`."""
    if will_run_tests(config) and shutil.which("unshare") and subprocess.run([*UNSHARE, "true"]).returncode == 0:
        use_workers(config, 1, UNSHARE)


def has_namespaces() -> bool:
    """Whether this is a worker with namespaces. Only there may a test change the network or the mounts."""
    return os.getpid() == 1 and "PYTEST_XDIST_WORKER" in os.environ


def require_namespaces() -> None:
    if not has_namespaces():
        pytest.skip("no unshare, or no right to create namespaces")
