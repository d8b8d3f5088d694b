"""The adapters of `plumeria.sql.fenced`."""

import functools
import importlib.util
import os
import shutil
import subprocess
import sys
from pathlib import Path

from builds import cache
from servers import Missing

ALL = ("postgresql", "mysql", "sqlite")
ADAPTERS: dict[str, tuple[str, ...]] = {
    "psycopg": ("postgresql",),
    "psycopg_async": ("postgresql",),
    "psycopg2": ("postgresql",),
    "asyncpg": ("postgresql",),
    "pymysql": ("mysql",),
    "mysqlclient": ("mysql",),
    "sqlite3": ("sqlite",),
    "django": ALL,
    "sqlalchemy": ALL,
    "sqlalchemy_core": ALL,
    "sqlalchemy_async": ("postgresql", "sqlite"),
    "tortoise_async": ALL,
}
OLDEST = tuple(name for name in ADAPTERS if name not in ("sqlite3", "mysqlclient"))
APPLICATIONS = ("django", "fastapi")
EXPORTERS = ("prometheus", "otlp")


def command(adapter: str) -> list[str]:
    if adapter == "mysqlclient" and not importlib.util.find_spec("MySQLdb"):
        raise Missing("no mysqlclient")
    program = Path(__file__).parents[1] / "python_driver.py"
    return [sys.executable, str(program), adapter]


def application(name: str) -> list[str]:
    program = Path(__file__).parents[1] / f"applications/{name}_bank.py"
    return [sys.executable, str(program)]


@functools.cache
def with_packages(kind: str) -> list[str]:
    """Returns a command prefix that prefers the packages in requirements-KIND.txt."""
    wanted = Path(__file__).parents[1] / f"requirements-{kind}.txt"
    directory = cache("fencing") / f"python-{kind}"
    installed = directory / "requirements.txt"
    if not installed.exists() or installed.read_text() != wanted.read_text():
        shutil.rmtree(directory, ignore_errors=True)
        install = [sys.executable, "-m", "pip", "install", "-q", "--no-compile"]
        subprocess.run([*install, f"--target={directory}", "-r", wanted], check=True)
        shutil.copy(wanted, installed)
    return ["env", f"PYTHONPATH={directory}:{os.environ['PYTHONPATH']}"]


def oldest(adapter: str) -> list[str]:
    # This psycopg version has no binary package for the current Python, and must not
    # load the newest version's.
    return [*with_packages("oldest"), "PSYCOPG_IMPL=python", *command(adapter)]


def observed(exporter: str) -> list[str]:
    program = Path(__file__).parents[1] / "applications/observed.py"
    return [*with_packages("exporters"), sys.executable, str(program), exporter]
