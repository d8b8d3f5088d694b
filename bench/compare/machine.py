"""Describes the machine that a benchmark runs on."""

import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

FLUSHES = 200


def printed(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def version(text: str, before: str = "") -> str:
    found = re.search(before + r"(\d+\.\d+\.\d+)", text)
    return found[1] if found else "of an unknown version"


def flush_ms(directory: Path) -> float:
    """Median time to overwrite and flush a page."""
    times = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(FLUSHES):
            began = time.monotonic()
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file)
            times.append(time.monotonic() - began)
    return statistics.median(times) * 1000


def evict_from_page_cache(directory: Path) -> None:
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def describe(programs: Path, about_disk: str | None = None) -> str:
    """The build, the date, the CPU and, by default, the disk of the binaries."""
    model = re.search(r"Model name: *(.*)", printed("env", "LC_ALL=C", "lscpu"))
    processor = re.sub(r"\((R|TM)\)", "", model[1]) if model else "an unknown processor"
    mount = ("findmnt", "--noheadings", "--nofsroot", "--target", programs, "--output")
    device = printed(*mount, "SOURCE")
    disk = printed("lsblk", "--noheadings", "--nodeps", "--output", "MODEL", device)
    disk = disk or ("a virtual disk" if device.startswith("/dev/vd") else device)
    about_disk = about_disk or (
        f"The data is on {disk} with {printed(*mount, 'FSTYPE')}, "
        f"which flushes a page in {flush_ms(programs):.2f} ms."
    )
    return (
        f"Version {version(printed(programs / 'lock-server', '--version'))} "
        f"({(programs / 'build').read_text().strip()}), {time.strftime('%Y-%m-%d')}, "
        f"with all servers and clients on {len(os.sched_getaffinity(0))} cores "
        f"({processor}). {about_disk}"
    )
