"""A pytest plugin that builds the binaries and the Python package, and makes the tests use them.

It does this at import time, because pytest goes on to load the package's own plugin and the conftest.py files, which
need both.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

SUPPORT = Path(__file__).resolve().parent
CHECKOUT = SUPPORT.parents[1]
FILES = ["lock-server", "lockctl", "yfs", "libplumeria_native.so", "libplumeria_node.so", "examples/driver"]


def build_programs() -> Path:
    built = subprocess.run([CHECKOUT / "tests/scripts/programs"], stdout=subprocess.PIPE, text=True)
    if built.returncode != 0:
        sys.exit("pytest: the binaries under test are not available; see the error above")
    return Path(built.stdout.removesuffix("\n"))


def copy_programs(source: Path, copies: Path) -> None:
    """A build during a long run must not affect that run. Cargo replaces its files, so a hard link is enough."""
    (copies / "examples").mkdir(parents=True)
    for name in FILES:
        if not (source / name).exists():
            continue
        try:
            (copies / name).hardlink_to((source / name).resolve())
        except OSError:
            shutil.copy(source / name, copies / name)
    if (copies / "libplumeria_native.so").exists():
        subprocess.run([CHECKOUT / "tests/scripts/copy-package", "python", copies, copies / "python"], check=True)


def remove_stale_copies(own: Path) -> None:
    for copies in own.parent.glob("run-*"):
        if copies == own or not Path("/proc", copies.name.removeprefix("run-")).exists():
            shutil.rmtree(copies, ignore_errors=True)


def prepare() -> None:
    target = CHECKOUT / os.environ.get("CARGO_TARGET_DIR", "target")
    copies = target / "pytest" / f"run-{os.getpid()}"
    programs = build_programs()
    remove_stale_copies(copies)
    copy_programs(programs, copies)

    os.environ["CARGO_TARGET_DIR"] = str(target)
    os.environ["PROGRAMS_OF_RUN"] = str(copies)
    os.environ["PATH"] = f"{copies}:{os.environ['PATH']}"
    os.environ["PYTHONPATH"] = f"{copies / 'python'}:{SUPPORT}"
    sys.path.insert(0, str(copies / "python"))


# The workers of pytest-xdist inherit all of this.
if "PYTEST_XDIST_WORKER" not in os.environ:
    prepare()
