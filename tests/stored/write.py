"""Writes one fixture, using the binaries of the version that its name starts with. See README.md."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import host
from bucket import s3_bucket
from cluster import FIXTURES, LISTINGS, Cluster
from formats import VOTE_IN_ROUND_0, Store
from launcher import until

# Makes a process see 64 KiB pages.
LARGE_PAGES = """
#include <unistd.h>
long __sysconf(int name);
long sysconf(int name) { return name == _SC_PAGESIZE ? 65536 : __sysconf(name); }
"""


class Writer:
    """Holds the version's binaries and the directory that becomes the fixture."""

    def __init__(self, programs: Path, directory: Path, stack: contextlib.ExitStack) -> None:
        self.programs, self.directory, self.stack = programs, directory, stack

    def cluster(self, size: int = 1, durability: str = "nvm") -> Cluster:
        cluster = Cluster(self.directory, self.programs, size, durability)
        self.stack.callback(cluster.kill)
        if durability == "ring":
            for member in cluster.addresses:
                self.stack.enter_context(host.in_memory(self.directory / f"memory-{member}"))
        return cluster

    def has(self, flag: str) -> bool:
        return flag in subprocess.check_output([self.programs / "lockctl", "run", "--help"], text=True)

    def add_client(self, cluster: Cluster, *words: str) -> None:
        """Adds a session that holds or waits for a lock. Its process dies with the PID namespace."""
        count = len(cluster.listing("sessions"))
        command = [str(self.programs / "lockctl"), "run", "--lease=1h", *words, "--", "sleep", "1h"]
        subprocess.Popen(command, cwd=self.directory, env=cluster.client_variables, stderr=subprocess.DEVNULL)
        until(lambda: len(cluster.listing("sessions")) > count, f"the session of {words}")

    def use_features(self, cluster: Cluster, prefix: str, has_waiting_set: bool) -> None:
        """Uses each feature of this version that leaves something in the replicated state."""
        for words in (["lock"], ["lock"], ["shared", "--shared"], ["shared", "--shared"], ["shared"]):
            self.add_client(cluster, f"{prefix}/{words[0]}", *words[1:])
        if has_waiting_set:
            self.add_client(cluster, *(["--all"] if self.has("--all") else []), f"{prefix}/lock", f"{prefix}/other")
        if self.has("--value"):
            self.add_client(cluster, f"{prefix}/leader", "--value=here")
        if self.has("--limit"):
            for weight in (2, 1, 2):
                self.add_client(cluster, f"{prefix}/permits", "--limit=3", f"--weight={weight}")
            cluster.lockctl("run", "--once-per=366d", f"{prefix}/job", "--", "true")
        if self.has("--schedule"):
            # The history records a hold of at least 1 s.
            cluster.lockctl("run", f"{prefix}/past", "--", "sleep", "1.2")
            cluster.run("lockctl", "run", "--once-per=366d", f"{prefix}/failed", "--", "false")
        if self.has("--transfer"):
            cluster.lockctl("run", f"--transfer=ticket-{prefix}", "--within=1h", f"{prefix}/parked", "--", "true")
        if self.has("--as "):
            cluster.lockctl("reserve", f"{prefix}/reserved", "--as=ann", "--forever", "--note=mine")
            cluster.lockctl("reserve", f"{prefix}/seats", "--as=bob", "--for=366d", "--limit=2")

    def record(self, cluster: Cluster) -> None:
        """Saves what this version's `lockctl` shows, which later versions must show too."""
        known = [name for name in LISTINGS if cluster.run("lockctl", name, "--help").returncode == 0]
        contents = {name: cluster.listing(name) for name in known}
        (self.directory / "contents.json").write_text(json.dumps(contents, indent=1))


def use_tls(writer: Writer, cluster: Cluster) -> None:
    """Makes `shop` the owner of sessions and marks. The certificates stay outside the fixture."""
    tls = writer.stack.enter_context(tempfile.TemporaryDirectory())
    cluster.output("lock-server", "certs", tls, "--member=1", "--client=shop")
    for variables, prefix, name in (
        (cluster.server_variables, "LOCK_SERVER", "member-1"),
        (cluster.client_variables, "LOCK", "shop"),
    ):
        variables[f"{prefix}_TLS_CERT"] = f"{tls}/{name}.crt"
        variables[f"{prefix}_TLS_KEY"] = f"{tls}/{name}.key"
        variables[f"{prefix}_TLS_CA"] = f"{tls}/ca.crt"


def use_large_pages(writer: Writer, cluster: Cluster) -> None:
    library = f"{writer.stack.enter_context(tempfile.TemporaryDirectory())}/pages.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=LARGE_PAGES, text=True, check=True)
    cluster.server_variables["LD_PRELOAD"] = library


def use_counter_tokens(_: Writer, cluster: Cluster) -> None:
    cluster.server_variables["LOCK_SERVER_TOKENS"] = "counter"


def cause_outage(cluster: Cluster) -> None:
    cluster.kill()
    time.sleep(2)
    cluster.serve()
    until(lambda: cluster.listing("history")["outages"], "the record of the outage")


def stop_in_round_0(cluster: Cluster) -> None:
    """Kills the primary, and the others as soon as one has stored a vote, which is gone once a view is decided."""

    def has_vote() -> bool:
        return any(VOTE_IN_ROUND_0.search(Store(cluster.data(member)).control) for member in cluster.addresses)

    while True:
        cluster.kill(json.loads(cluster.lockctl("status", "--json"))["view"]["primary"])
        deadline = time.monotonic() + 3
        while not has_vote() and time.monotonic() < deadline:
            pass
        cluster.stop(cluster.running)
        if has_vote():
            return
        cluster.serve()


def locks(
    writer: Writer,
    size: int = 1,
    durability: str = "nvm",
    has_waiting_set: bool = True,
    prepare: Callable[[Writer, Cluster], None] | None = None,
    disturb: Callable[[Cluster], None] | None = None,
    stop: Callable[[Cluster], None] = lambda cluster: cluster.stop(cluster.running),
) -> None:
    """A killed cluster. The names below `early/` are in its snapshot and backup, and `late/` is only in its log."""
    cluster = writer.cluster(size, durability)
    if prepare:
        prepare(writer, cluster)
    cluster.serve()
    writer.use_features(cluster, "early", has_waiting_set)
    if disturb:
        disturb(cluster)
    cluster.lockctl("snapshot", "save", "backup")
    cluster.take_snapshots()
    writer.use_features(cluster, "late", has_waiting_set)
    writer.record(cluster)
    stop(cluster)


def epoch(writer: Writer) -> None:
    cluster = writer.cluster(3, "epoch-ss")
    cluster.serve()
    cluster.lockctl("run", "lock", "--", "true")
    cluster.stop(cluster.running)


def diverged(writer: Writer) -> None:
    """Member 1 has entries that the cluster has lost, because member 2 was rolled back to a copy of its directory."""
    cluster = writer.cluster(3)
    cluster.serve()
    cluster.kill(3)
    cluster.lockctl("run", "kept", "--", "true")
    shutil.copytree(cluster.data(2), writer.directory / "copy")
    cluster.lockctl("run", "lost", "--", "true")
    cluster.pause()
    cluster.kill(2)
    shutil.rmtree(cluster.data(2))
    (writer.directory / "copy").rename(cluster.data(2))
    cluster.start([2, 3])
    cluster.lockctl("run", "other", "--", "true")
    cluster.running[1].send_signal(signal.SIGCONT)
    until(cluster.ended, "member 1 to stop")
    cluster.stop(cluster.running)
    for member in (2, 3):
        shutil.rmtree(cluster.data(member))


def restore_after_loss(writer: Writer) -> Cluster:
    """Stops a cluster with a mark, and restores its backup on member 1. The other members keep their directories."""
    cluster = writer.cluster(3)
    cluster.serve()
    cluster.lockctl("run", "--once-per=366d", "--lease=1s", "job", "--", "true")
    cluster.lockctl("snapshot", "save", "backup")
    marks = cluster.listing("marks")
    (writer.directory / "contents.json").write_text(json.dumps({"marks": marks}, indent=1))
    cluster.stop(cluster.running)
    shutil.rmtree(cluster.data(1))
    shutil.rmtree(cluster.data(2))
    cluster.output("lock-server", "restore", "backup", "--add-members", "--max-lease=1s", *cluster.flags(1))
    return cluster


def restored(writer: Writer) -> None:
    """The first member of a restored cluster, still waiting for the others."""
    cluster = restore_after_loss(writer)
    shutil.rmtree(cluster.data(3))
    cluster.start([1])
    until(lambda: "reserved incarnation" in cluster.store(1).formats(), "the first view")
    cluster.kill()


def replaced(writer: Writer) -> None:
    """Member 3 of the old cluster has seen the restored one."""
    cluster = restore_after_loss(writer)
    cluster.start([1, 2])
    until(lambda: cluster.run("lockctl", "run", "new", "--", "true").returncode == 0, "the restored cluster")
    cluster.start([3])
    until(lambda: "stays stopped" in cluster.log(3).read_text(), "member 3 to see the restored cluster")
    cluster.stop(cluster.running)
    for member in (1, 2):
        shutil.rmtree(cluster.data(member))


def setup(writer: Writer) -> None:
    words = ["setup", "locks", "--cluster=1=127.0.0.1:7101", "--name=old", "--client=shop", "--days=3650"]
    writer.cluster().output("lock-server", *words)


def fence(writer: Writer) -> None:
    """A SQLite database that a writer and then a reader have fenced."""
    cluster = writer.cluster()
    cluster.serve()
    program = """
import sqlite3, plumeria, plumeria.sql
db = sqlite3.connect("fence.db", isolation_level=None)
plumeria.sql.create_table(db)
for number in range(20):
    with plumeria.Client("unix:member-1.sock") as client, client.lock("account", shared=number == 19) as held:
        db.execute("BEGIN")
        plumeria.sql.fence(db, held)
        db.execute("COMMIT")
"""
    variables = {"PYTHONPATH": str(writer.programs / "python")}
    subprocess.run([sys.executable, "-c", program], cwd=writer.directory, env=variables, check=True)
    cluster.kill()
    shutil.rmtree(cluster.data(1))


def files(writer: Writer, *bucket_flags: str) -> None:
    """A copy of a running yfs store and its lock server, in which one mount holds a file lock and another waits."""
    script = """
        set -e
        one=${YFS_MOUNTS%:*} two=${YFS_MOUNTS#*:}
        mkdir "$one/directory"
        echo small > "$one/directory/small"
        ln -s directory/small "$one/link"
        yes large | head -c 1200000 > "$one/large"
        sync "$one/large" "$one"
        touch "$one/locked"
        flock "$one/locked" sleep 12 &
        sleep 1
        flock "$two/locked" true &
        # Meanwhile, the mount moves the data to extents. A small write to them stays a patch while the file is open.
        sleep 7
        exec 3<> "$one/large"
        printf patch | dd bs=1 seek=100000 conv=notrunc,fsync status=none >&3
        sync "$two/locked"
        cp -a dev/addresses dev/store-1 dev/locks-1 .
        wait
    """
    dev = ["dev", "--dir=dev", "--replicas=1", "--mounts=2", "--lease=2", *bucket_flags]
    writer.cluster().output("yfs", *dev, f"--exec={script}")
    if bucket_flags:
        # The bucket's endpoint changes with each test, and only a store without mounts accepts that.
        for name in ("store-1", "locks-1"):
            shutil.rmtree(writer.directory / name)
            (writer.directory / "dev" / name).rename(writer.directory / name)
    shutil.rmtree(writer.directory / "dev")


def files_in_bucket(writer: Writer) -> None:
    with s3_bucket() as bucket:
        files(writer, *bucket.yfs_flags)
        bucket.download(writer.directory / "bucket")


RECIPES: dict[str, Callable[[Writer], None]] = {
    "0.1.0-locks": partial(locks, size=3, has_waiting_set=False),
    "0.1.0-ring": partial(locks, size=3, durability="ring"),
    "0.1.0-epoch": epoch,
    "0.1.1-values": locks,
    "0.1.2-permits": locks,
    "0.1.3-runs": partial(locks, prepare=use_tls),
    "0.1.3-fence": fence,
    "0.1.3-files": files,
    "0.1.3-bucket": files_in_bucket,
    "0.1.4-tickets": partial(locks, prepare=use_large_pages),
    "0.1.4-counter": partial(locks, prepare=use_counter_tokens),
    "0.1.5-outage": partial(locks, disturb=cause_outage),
    "0.1.5-diverged": diverged,
    "0.1.5-setup": setup,
    "0.1.6-identities": partial(locks, prepare=use_tls),
    "0.1.6-vote": partial(locks, size=3, stop=stop_in_round_0),
    "0.1.6-restored": restored,
    "0.1.6-setup": setup,
    "0.1.6-files": files,
    "0.1.7-files": files,
    "0.1.7-reservations": locks,
    "0.1.7-ring": partial(locks, size=3, durability="ring"),
    "0.1.8-replaced": replaced,
}


def without_host_details(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if entry.name.endswith(".log") or ".sock" in entry.name or "boot-id" in entry.name:
        return None
    entry.uid = entry.gid = entry.mtime = 0
    entry.uname = entry.gname = ""
    return entry


@contextlib.contextmanager
def writer_on_neutral_host(programs: Path) -> Iterator[Writer]:
    # Early versions of lockctl need a process group inside the PID namespace.
    os.setsid()
    socket.sethostname("example")
    host.enable_loopback()
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(host.fixture_boot_id(directory))
        yield Writer(programs, directory, stack)


def main(name: str, programs: Path) -> None:
    with writer_on_neutral_host(programs) as writer:
        try:
            RECIPES[name](writer)
        except Exception:
            for log in sorted(writer.directory.glob("*.log")):
                print(f"== {log.name}", *log.read_text().splitlines()[-8:], sep="\n")
            raise
        with tarfile.open(FIXTURES / f"{name}.tar.xz", "w:xz") as archive:
            for path in sorted(writer.directory.iterdir()):
                archive.add(path, path.name, filter=without_host_details)


if __name__ == "__main__":
    if os.getpid() != 1 or len(sys.argv) != 3 or sys.argv[1] not in RECIPES:
        sys.exit(f"usage: tests/stored/write NAME PROGRAMS, where NAME is one of {', '.join(RECIPES)}")
    main(sys.argv[1], Path(sys.argv[2]).resolve())
