"""The binaries, packages and drivers that tests use."""

import os
import subprocess
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
# prepare.py sets both variables.
TARGET = Path(os.environ["CARGO_TARGET_DIR"])
# This run's private copies of the binaries and native modules. The directory is also in PATH, and a later run removes
# it.
PROGRAMS = Path(os.environ["PROGRAMS_OF_RUN"])
DRIVERS = PROGRAMS / "drivers"
LANGUAGES = ("rust", "python", "node", "go", "java")


def cache(name: str) -> Path:
    """A directory for downloads and builds, which later runs reuse."""
    directory = TARGET / "pytest" / name
    directory.mkdir(exist_ok=True)
    return directory


def copy_node_package(directory: Path) -> None:
    subprocess.run([CHECKOUT / "tests/scripts/copy-package", "node", PROGRAMS, directory], check=True)


def build_drivers() -> None:
    """Fills DRIVERS with one driver for each of the LANGUAGES whose tools are installed."""
    variables = os.environ | {"LOCK_BIN": str(PROGRAMS)}
    subprocess.run([CHECKOUT / "tests/scripts/build-drivers", DRIVERS], env=variables, check=True)
