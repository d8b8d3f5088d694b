"""Runs the operator's manual on Debian hosts with systemd, Podman and a kubelet. It needs root.

The hosts are containers in an isolated network. PROGRAMS can point to a directory with prebuilt lock-server, lockctl
and yfs binaries, and PACKAGES to one filled by the `packages` script.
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


def programs_with_yfs() -> Path:
    if "PROGRAMS" in os.environ:
        return Path(os.environ["PROGRAMS"]).absolute()
    subprocess.run([builds.CHECKOUT / "tests/run", "yfs-build"], check=True)
    return builds.TARGET / "debug"


def pytest_configure(config):
    if not workers.will_run_tests(config) or obstacle():
        return
    subprocess.run([HERE / "download"], check=True)
    if "PACKAGES" not in os.environ:
        subprocess.run([HERE / "packages", programs_with_yfs(), PACKAGES], check=True)
    workers.use_workers(config, WORKERS, [str(HERE / "isolate")])


@pytest.fixture(scope="session", autouse=True)
def isolated():
    if not workers.has_namespaces():
        pytest.skip(obstacle())
