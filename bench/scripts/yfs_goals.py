"""Performance goals of yfs for large trees and files. `bench/run yfs --goal NAME` measures one.

Each function prints its measurement next to the goal. `scale` multiplies its sizes.
"""

import contextlib
import json
import multiprocessing
import os
import random
import re
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

MIB = 1 << 20
# Files per directory.
DIRECTORY_FILES = 1000
ROOT = Path(__file__).resolve().parents[2]


class Cluster:
    """A running `yfs dev` with two mounts and the default log size."""

    def __init__(self, program: Path, directory: Path, replicas: int = 3, flags: Sequence[str] = ()) -> None:
        self.program, self.directory, self.one, self.other = program, directory, directory / "1", directory / "2"
        self.restarted: list[subprocess.Popen[str]] = []
        command = [str(program), "dev", f"--dir={directory}", f"--replicas={replicas}", "--lease=15", *flags]
        variables = {"YFS_STORE_LOG_MIB": "512", "LOCK_SERVER_LOG_MIB": "64", **os.environ}
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=variables)
        text = ""
        for line in self.process.stdout or []:
            text += line
            if "Ctrl-C" in line:
                break
        self.store: str = re.findall(r"YFS_STORE=(\S+)", text)[0]
        self.members = {int(member): int(pid) for member, pid in re.findall(r"# store (\d): kill -9 (\d+)", text)}
        self.mounts = [int(pid) for pid in re.findall(r"# mount \d: kill -9 (\d+)", text)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in [self.process, *self.restarted]:
            process.terminate()
            process.wait()

    def status(self) -> Any:
        command = [str(self.program), "status", "--json", "--store", self.store]
        return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)

    def peak_mib(self) -> int:
        """The peak memory usage of any member."""
        texts = [Path(f"/proc/{pid}/status").read_text() for pid in self.members.values()]
        return max(int(re.findall(r"VmHWM:\s*(\d+)", text)[0]) for text in texts) >> 10

    def cpu_seconds(self) -> tuple[float, float]:
        """The CPU time of all members, and of all mounts."""

        def of(pid: int) -> float:
            fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
            return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

        return sum(map(of, self.members.values())), sum(map(of, self.mounts))

    def wait_until_stored_in_extents(self, size: int) -> None:
        """Waits until the only file, which has this size, is stored entirely in extents."""
        while (space := self.status()["space"])["extent_used_bytes"] < size or space["disk_used_bytes"] > size * 1.002:
            time.sleep(1)

    def restart(self, member: int) -> float:
        """Kills a member. Returns the seconds until it has caught up again."""
        pid = self.members[member]
        command = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        os.kill(pid, signal.SIGKILL)
        began = time.monotonic()
        while Path(f"/proc/{pid}").exists():
            time.sleep(0.01)
        self.restarted.append(subprocess.Popen(command, stderr=subprocess.DEVNULL, text=True))
        self.members[member] = self.restarted[-1].pid
        # A member compares its extents once it is active and has executed its log.
        while not any(it["id"] == member and it["missing_extents"] is not None for it in self.status()["members"]):
            time.sleep(0.05)
        return time.monotonic() - began


def timed(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def shell(command: str, directory: Path) -> str:
    return subprocess.run(command, shell=True, cwd=directory, check=True, stdout=subprocess.PIPE, text=True).stdout


def fill(directory: Path, count: int, data: bytes = b"") -> None:
    directory.mkdir()
    descriptor = os.open(directory, os.O_RDONLY)
    for number in range(count):
        file = os.open(f"file-{number}", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644, dir_fd=descriptor)
        os.write(file, data)
        os.close(file)
    os.close(descriptor)


def grow(cluster: Cluster, first: int, end: int, data: bytes = b"") -> None:
    """Creates the files with these numbers, on both mounts at the same time."""
    mounts = [cluster.one, cluster.other]
    numbers = range(first // DIRECTORY_FILES, end // DIRECTORY_FILES)
    with multiprocessing.Pool(2) as pool:
        pool.starmap(fill, [(mounts[number % 2] / f"folder-{number}", DIRECTORY_FILES, data) for number in numbers], 1)
    shell("sync 1 2", cluster.directory)


def many_files(program: Path, directory: Path, count: int, size: int) -> None:
    with Cluster(program, directory) as cluster:
        seconds = timed(lambda: grow(cluster, 0, count, os.urandom(size)))
        status, peak = cluster.status(), cluster.peak_mib()
        primary = max(status["members"], key=lambda member: member["primary"])
        print(
            f"{status['space']['files']:,} files of {size} bytes in {seconds:.0f} s: at most {peak} MiB of memory in a "
            f"member (goal: 2048), a database of {primary['database_bytes'] // MIB} MiB; the killed primary serves "
            f"again after {cluster.restart(primary['id']):.1f} s (goal: 10)"
        )


def empty_files(program: Path, directory: Path, scale: float) -> None:
    many_files(program, directory, int(10_000_000 * scale), 0)


def small_files(program: Path, directory: Path, scale: float) -> None:
    many_files(program, directory, int(1_000_000 * scale), 4096)


def costs(cluster: Cluster, name: str, files: int) -> dict[str, float]:
    """Microseconds per file. Except for `create`, it uses existing files from the other mount."""
    count = max(min(5, files // DIRECTORY_FILES // 10), 1)
    present = sorted(path.name for path in cluster.one.glob("folder-*") if int(path.name[7:]) % 2 == 0)
    chosen = [cluster.other / it for it in random.Random(1).sample(present[: max(len(present) // 2, 3)], 3 * count)]

    def each(directories: list[Path], call: Callable[[Path], object]) -> None:
        for directory in directories:
            for number in range(DIRECTORY_FILES):
                call(directory / f"file-{number}")

    def create() -> None:
        for number in range(count):
            fill(cluster.other / f"{name}-{number}", DIRECTORY_FILES)

    works: dict[str, Callable[[], object]] = {
        "create": create,
        "stat": lambda: each(chosen[:count], os.stat),
        "delete": lambda: each(chosen[count : 2 * count], os.unlink),
        "list": lambda: [os.listdir(directory) for directory in chosen[2 * count :]],
    }
    seconds = {key: timed(work) + timed(lambda: shell("sync .", cluster.other)) for key, work in works.items()}
    for directory in chosen[count : 2 * count]:
        directory.rmdir()
    return {key: value / (count * DIRECTORY_FILES) * 1e6 for key, value in seconds.items()}


def growth(program: Path, directory: Path, scale: float) -> None:
    few = max(int(100_000 * scale), 6 * DIRECTORY_FILES)
    with Cluster(program, directory) as cluster:
        grow(cluster, 0, few)
        before = costs(cluster, "before", few)
        grow(cluster, few, 10 * few)
        after = costs(cluster, "after", few)
    for key, cost in after.items():
        print(
            f"{key}: {before[key]:.0f} µs at {few:,} files, {cost:.0f} µs at {10 * few:,}: "
            f"{cost / before[key]:.2f} times (goal: 1.5)"
        )


def tree(program: Path, directory: Path, scale: float) -> None:
    """A tree with sizes like those of source files: a median of 4 KiB and a mean of 15 KiB."""
    dice, local = random.Random(1), directory / "local"
    for number in range(int(80_000 * scale)):
        path = directory / "source" / f"part-{number // 1000}" / f"folder-{number // 16}" / f"file-{number}.c"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(dice.randbytes(min(int(dice.lognormvariate(7.6, 1.6)), 2 * MIB)).hex())
    git = "git -c user.name=bench -c user.email=bench@example.org -c gc.auto=0 -c core.compression=1"
    shell(f"tar cf ../tree.tar . && git init -q && {git} add . && {git} commit -qm tree", directory / "source")
    shell(f"{git} repack -adq --window=0", directory / "source")
    steps = {
        "tar x": f"mkdir tar && tar xf {directory}/tree.tar -C tar",
        "git clone": f"git clone -q --no-hardlinks {directory}/source git",
        "rm -rf": "rm -rf tar",
    }
    local.mkdir()
    with Cluster(program, directory / "yfs") as cluster:
        for name, command in steps.items():
            if name == "rm -rf":
                source = directory / "source"
                shell(f"diff -r -x .git {source} git && diff -r -x .git {source} tar", cluster.other)
                # The other mount holds the locks on the compared tree, so extract a new tree to remove.
                shell(f"mv tar compared && {steps['tar x']} && sync .", cluster.one)
            os.sync()
            on_disk = timed(lambda: shell(f"{command} && sync -f .", local))  # noqa: B023
            before = cluster.cpu_seconds()[0]
            on_yfs = timed(lambda: shell(f"{command} && sync .", cluster.one))  # noqa: B023
            cpu_us = (cluster.cpu_seconds()[0] - before) / int(80_000 * scale) * 1e6
            print(
                f"{name}: {on_yfs:.1f} s, local disk {on_disk:.1f} s: {on_yfs / on_disk:.1f} times; "
                f"the members use {cpu_us:.0f} µs of CPU for each file"
            )
    print("the other mount has seen the same trees")


def random_writes(program: Path, directory: Path, scale: float) -> None:
    size, dice = max(int(1024 * scale), 1) * MIB, random.Random(1)
    with Cluster(program, directory) as cluster, open(directory / "expected", "wb", buffering=0) as expected:
        with open(cluster.one / "file", "wb", buffering=0) as file:
            for _ in range(size // MIB):
                block = os.urandom(MIB)
                file.write(block)
                expected.write(block)
            os.fsync(file.fileno())
            began, cpu_before = time.monotonic(), sum(cluster.cpu_seconds())
            for _ in range(size // 4096):
                offset, block = dice.randrange(size // 4096) * 4096, dice.randbytes(4096)
                os.pwrite(file.fileno(), block, offset)
                os.pwrite(expected.fileno(), block, offset)
            os.fsync(file.fileno())
        written = time.monotonic()
        cluster.wait_until_stored_in_extents(size)
        changed = tidy = time.monotonic()
        used, cpu = 0, sum(cluster.cpu_seconds()) - cpu_before
        while time.monotonic() - changed < 15:
            time.sleep(1)
            # du fails if the member deletes an extent at this moment.
            with contextlib.suppress(subprocess.CalledProcessError):
                now = int(shell("du -scB1 state.redb extents", directory / "store-1").split()[-2])
                if abs(now - used) > MIB:
                    used, changed = now, time.monotonic()
        shell("cmp expected 2/file", directory)
    print(
        f"{size // MIB} MiB of random writes in {written - began:.0f} s, tidy after {tidy - began:.0f} s and "
        f"{cpu:.0f} s of CPU; {changed - written:.0f} s after the last write, database and extents of a member "
        f"take {used / size:.2f} times the data (goal: 2)"
    )


def bucket_writes(program: Path, directory: Path, scale: float) -> None:
    """Random 4 KiB writes and their tidying, on a bucket with 30 ms of latency per request. Needs `weed` in PATH."""
    size, dice, keys = max(int(1024 * scale), 1) * MIB, random.Random(1), ROOT / "yfs/tests/fixtures/bucket-credentials"
    command = ["cargo", "run", "-q", "-p", "plumeria-bench", "--bin", "slow-bucket", "--", str(directory), "30"]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as bucket:

        def traffic() -> list[int]:
            """The number of requests and bytes so far."""
            assert bucket.stdin
            assert bucket.stdout
            print(file=bucket.stdin, flush=True)
            return [int(word) for word in bucket.stdout.readline().split()]

        assert bucket.stdout
        flags = ["--bucket=s3://test", f"--endpoint={bucket.stdout.readline().strip()}", f"--bucket-credentials={keys}"]
        with Cluster(program, directory / "yfs", flags=flags) as cluster:
            with open(cluster.one / "file", "wb", buffering=0) as file:
                file.writelines(os.urandom(MIB) for _ in range(size // MIB))
                os.fsync(file.fileno())
            cluster.wait_until_stored_in_extents(size)
            # The other mount has nothing in its cache, even if the file is small.
            with open(cluster.other / "file", "r+b", buffering=0) as file:
                began, before, count = time.monotonic(), traffic(), 0
                while time.monotonic() - began < max(60 * scale, 10):
                    os.pwrite(file.fileno(), dice.randbytes(4096), dice.randrange(size // 4096) * 4096)
                    count += 1
                os.fsync(file.fileno())
            cluster.wait_until_stored_in_extents(size)
            seconds, after = time.monotonic() - began, traffic()
    print(
        f"{count:,} random writes to {size // MIB} MiB in a bucket: {count / seconds:.0f} a second with their tidying; "
        f"{(after[0] - before[0]) / count:.3f} requests and {(after[1] - before[1]) / count / 1024:.0f} KiB for each"
    )


def unaligned_writes(program: Path, directory: Path, scale: float) -> None:
    count, block = max(int(512 * scale), 1), os.urandom(MIB)
    with Cluster(program, directory, replicas=1) as cluster:
        for name, start in [("buffer", b""), ("buffer and offset", b"head")]:
            before = set(os.listdir(directory / "store-1/extents"))
            with open(cluster.one / name, "wb", buffering=0) as file:
                file.writelines([start, *[block] * count])
                os.fsync(file.fileno())
            made = set(os.listdir(directory / "store-1/extents")) - before
            print(f"{count} writes of 1 MiB with an unaligned {name}: {len(made)} extents")


def listing(program: Path, directory: Path, scale: float) -> None:
    with Cluster(program, directory) as cluster:
        seconds = []
        for name, is_busy in [("quiet", False), ("busy", True)]:
            fill(cluster.one / name, int(50_000 * scale))
            shell("sync .", cluster.one)
            command = "i=0; while :; do : > new-$((i += 1)); done" if is_busy else "exec sleep 1000"
            writer = subprocess.Popen(command, shell=True, cwd=cluster.one / name)
            time.sleep(0.1)
            seconds.append(timed(lambda: os.listdir(cluster.other / name)))  # noqa: B023
            writer.kill()
            writer.wait()
    quiet, busy = seconds
    print(f"listing: {quiet:.2f} s when quiet, {busy:.2f} s during changes: {busy / quiet:.1f} times (goal: 3)")


def removal(program: Path, directory: Path, scale: float) -> None:
    costs = []
    with Cluster(program, directory) as cluster:
        for count in [int(11_000 * scale), int(110_000 * scale)]:
            fill(cluster.one / "folder", count)
            shell("sync .", cluster.one)
            seconds = timed(lambda: shell("rm -rf folder && sync .", cluster.other))
            costs.append(f"{seconds / count * 1e6:.0f} µs for each of {count:,} files")
    print(f"rm -rf of the other mount's directory: {', '.join(costs)}")


def sequential(one: Path, other: Path, scale: float) -> dict[str, int]:
    """Throughput in MiB/s for writing a file on one mount and reading it on the other."""
    mib, block = max(int(1024 * scale), 1), os.urandom(MIB)
    began = time.monotonic()
    with open(one / "large", "wb", buffering=0) as file:
        file.writelines(block for _ in range(mib))
        os.fsync(file.fileno())
    written = time.monotonic()
    with open(other / "large", "rb", buffering=0) as copy:
        assert all(copy.read(MIB) == block for _ in range(mib))
    return {"write_mib_s": round(mib / (written - began)), "read_mib_s": round(mib / (time.monotonic() - written))}


GOALS: dict[str, Callable[[Path, Path, float], None]] = {
    "empty-files": empty_files,
    "small-files": small_files,
    "growth": growth,
    "tree": tree,
    "random-writes": random_writes,
    "bucket-writes": bucket_writes,
    "unaligned-writes": unaligned_writes,
    "listing": listing,
    "removal": removal,
}
