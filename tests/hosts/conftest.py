"""Runs the operator's manual on Debian hosts with systemd, Podman and a kubelet. It needs root.

The hosts are containers in a network without a way out. PACKAGES can name a folder that the script `packages` has
filled.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import builds
import workers
from hosts import PACKAGES

HERE = Path(__file__).parent
# The tests mostly wait for timers.
WORKERS = 3


def obstacle() -> str | None:
    """The reason why this machine cannot run the hosts, if there is one."""
    if os.geteuid() != 0:
        return "not root"
    for program in ("mmdebstrap", "unshare", "nsenter", "findmnt", "ip", "openssl"):
        if not shutil.which(program):
            return f"no {program}"
    if subprocess.run([HERE / "isolate", "true"]).returncode != 0:
        return "no cgroup2, or no right to create a cgroup and namespaces"
    return None


def pytest_configure(config):
    if not workers.starts_tests(config) or obstacle():
        return
    subprocess.run([HERE / "download"], check=True)
    if "PACKAGES" not in os.environ:
        subprocess.run([HERE / "packages", builds.PROGRAMS, PACKAGES], check=True)
    workers.use_workers(config, WORKERS, [str(HERE / "isolate")])


@pytest.fixture(scope="session", autouse=True)
def isolated():
    if "HOSTS_WORK" not in os.environ:
        pytest.skip(obstacle())
