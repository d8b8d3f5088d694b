"""Tests the output of the Helm chart without Kubernetes. tests/hosts/test_chart.py installs the chart."""

import shutil
import subprocess

import pytest

import workers


def pytest_configure(config):
    workers.use_namespaces(config)


@pytest.fixture(autouse=True)
def helm():
    if not shutil.which("helm"):
        pytest.skip("no helm")


@pytest.fixture(scope="session")
def private_network(tmp_path_factory):
    """Lets members use the chart's ports and host names. Returns the file that serves as their /etc/hosts."""
    workers.require_namespaces()
    if not shutil.which("ip"):
        pytest.skip("no ip")
    hosts_file = tmp_path_factory.mktemp("etc") / "hosts"
    hosts_file.touch()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "--bind", hosts_file, "/etc/hosts"], check=True)
    return hosts_file
