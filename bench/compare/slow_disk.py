"""Mounts ext4 on a loop device backed by a slow image. Requires root."""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import machine
from clusters import guarded

PROBE_MIB = 256


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


@contextmanager
def mounted(programs: Path) -> Iterator[Path]:
    """Yields an empty directory on a new disk."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        image, root = directory / "image", directory / "root"
        image.touch()
        root.mkdir()
        script = Path(__file__).with_name("slow_image.py")
        variables = os.environ | {"PYTHONPATH": str(programs / "python-files")}
        command = guarded([sys.executable, script, image])
        # Without its own session, Ctrl-C would kill the server before the unmount.
        server = subprocess.Popen(command, env=variables, start_new_session=True)
        stack.callback(server.wait)
        stack.callback(server.kill)
        while not image.stat().st_size:
            if server.poll() is not None:
                raise RuntimeError("the slow disk does not start; it needs FUSE")
            time.sleep(0.05)
        stack.callback(run, "umount", "--lazy", image)
        # The image is all zeros, so no initialisation has to run during a measurement.
        options = "nodiscard,lazy_itable_init=1,lazy_journal_init=1"
        run("mkfs.ext4", "-qE", options, image)
        run("mount", "-o", "loop,noinit_itable", image, root)
        stack.callback(run, "umount", root)
        (root / "data").mkdir()
        yield root / "data"


def describe(programs: Path) -> str:
    """Describes the performance that a process measures on such a disk."""
    with mounted(programs) as directory:
        probe, size = directory / "probe", ["bs=1M", "status=none"]
        began = time.monotonic()
        run("dd", "if=/dev/zero", f"of={probe}", f"count={PROBE_MIB}", *size)
        machine.evict_from_page_cache(directory)
        written = time.monotonic()
        run("dd", f"if={probe}", "of=/dev/null", *size)
        times = (written - began, time.monotonic() - written)
        writes, reads = (round((PROBE_MIB << 20) / 1e6 / seconds) for seconds in times)
        return (
            f"Each member's disk writes {writes} MB/s, reads {reads} MB/s, and flushes "
            f"a page in {machine.flush_ms(directory):.1f} ms."
        )
