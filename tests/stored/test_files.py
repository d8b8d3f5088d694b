"""yfs stores keep their files. The fixtures for versions before 0.1.3 are in yfs/tests/fixtures."""

import os
import shutil
from collections.abc import Callable

import pytest

import builds
from bucket import s3_bucket
from cluster import Cluster
from formats import yfs_formats_in

Copy = Callable[..., Cluster]
pytestmark = [
    pytest.mark.usefixtures("network"),
    pytest.mark.skipif(not os.access("/dev/fuse", os.R_OK | os.W_OK), reason="no access to /dev/fuse"),
    pytest.mark.skipif(not (builds.PROGRAMS / "yfs").exists(), reason="yfs is not built"),
]

# Each store with the formats that it must contain.
STORES = {
    "0.1.3-files": {"store 3", "extent label"},
    "0.1.6-files": {"store 4"},
    "0.1.7-files": {"store 4", "wait"},
}


def run_with_mount(cluster: Cluster, script: str, *flags: str) -> str:
    store = (cluster.directory / "addresses").read_text().split()[1]
    script = f"set -e; export YFS_STORE={store}; {script}"
    return cluster.output(
        "yfs", "dev", "--dir=.", "--replicas=1", "--mounts=1", "--lease=2", *flags, f"--exec={script}"
    )


def assert_has_files(cluster: Cluster, *flags: str) -> None:
    """Also takes the file lock, whose holder and waiter have died."""
    run_with_mount(cluster, 'cp -a "$YFS_MOUNTS/." copy; flock "$YFS_MOUNTS/locked" true', *flags)
    copy = cluster.directory / "copy"
    assert {path.name for path in copy.iterdir()} == {"directory", "large", "link", "locked"}
    assert (copy / "directory/small").read_text() == "small\n"
    assert os.readlink(copy / "link") == "directory/small"
    large = bytearray(b"large\n" * 200_000)
    large[100_000:100_005] = b"patch"
    assert (copy / "large").read_bytes() == large
    shutil.rmtree(copy)


def test_a_store_finds_its_files_in_its_bucket(copy_of: Copy) -> None:
    if not shutil.which("weed"):
        pytest.skip("no weed")
    cluster = copy_of("0.1.3-bucket")
    assert {"bucket id", "bucket writer"} <= yfs_formats_in(cluster.directory)
    with s3_bucket() as bucket:
        bucket.upload(cluster.directory / "bucket")
        assert_has_files(cluster, *bucket.yfs_flags)


@pytest.mark.parametrize("name", STORES)
def test_a_store_keeps_its_files_through_an_upgrade(copy_of: Copy, name: str) -> None:
    cluster = copy_of(name)
    assert STORES[name] <= yfs_formats_in(cluster.directory)
    assert_has_files(cluster)
    assert "no errors" in run_with_mount(cluster, "yfs upgrade; yfs check --data")
    assert_has_files(cluster)
