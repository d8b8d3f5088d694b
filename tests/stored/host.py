"""What the fixtures need from their host. These functions need private mount and network namespaces."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


@contextlib.contextmanager
def mounted(target: Path, *source: str) -> Iterator[None]:
    subprocess.run(["mount", *source, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", target], check=True)


@contextlib.contextmanager
def fixture_boot_id(directory: Path) -> Iterator[None]:
    """Sets the boot id under which all fixtures were written, as a member ignores shared memory from another boot."""
    file = directory / "boot-id"
    file.write_text("11111111-2222-4333-8444-555555555555\n")
    with mounted(BOOT_ID, "--bind", str(file)):
        yield


@contextlib.contextmanager
def in_memory(directory: Path) -> Iterator[None]:
    """Puts a directory and its files on tmpfs, which the mode `ring` requires."""
    files = directory.with_name(f"{directory.name}.files")
    directory.mkdir(mode=0o700, exist_ok=True)
    directory.rename(files)
    directory.mkdir()
    with mounted(directory, "-t", "tmpfs", "tmpfs"):
        shutil.copytree(files, directory, dirs_exist_ok=True)
        shutil.rmtree(files)
        yield


def enable_loopback() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
