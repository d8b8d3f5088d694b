"""Restores the backup file and the data directory of the previous version with this one."""

import json
import shutil
import subprocess

import pytest

from clients import Holdings
from launcher import TIMEOUT, until
from members import ALL, Cluster


@pytest.fixture
def cluster(tmp_path, old, new):
    cluster = Cluster(tmp_path, new, witness=None)
    try:
        cluster.start(ALL, old)
        cluster.settle()
        yield cluster
    finally:
        cluster.kill()


@pytest.fixture
def holdings(cluster, old):
    # The restored cluster waits for the leases that it finds.
    holdings = Holdings(cluster, lease="5s")
    try:
        holdings.use_features(old, "old")
        yield holdings
    finally:
        holdings.kill()


def names(cluster, listing):
    return {row["name"] for row in json.loads(cluster.ask(listing, "--json"))}


@pytest.mark.parametrize("source", ["file", "directory"])
def test_a_restore_keeps_marks_and_reservations_and_continues_the_tokens(cluster, holdings, old, new, source):
    holdings.reserve(old, "reserved")
    cluster.ask("snapshot", "save", "backup", version=old)
    cluster.settle()

    cluster.stop(ALL)
    holdings.kill()
    cluster.data(1).rename(cluster.directory / "survivor")
    for member in (2, 3):
        shutil.rmtree(cluster.data(member))

    argument = "backup" if source == "file" else "--old-data-dir=survivor"
    restore = [new.server, "restore", argument, "--max-lease=1s", "--log-mib=4", *cluster.flags(1)]
    subprocess.run(restore, cwd=cluster.directory, env={}, check=True, timeout=TIMEOUT)
    cluster.start(ALL, new)
    until(cluster.status, "the end of the restore's wait")

    assert names(cluster, "marks") == holdings.jobs
    assert names(cluster, "reservations") == {"reserved"}
    for holder in holdings.holders:
        token = cluster.ask("run", *holder.flags, holder.name, "--", "printenv", "LOCK_TOKEN")
        assert int(token) > holder.token
