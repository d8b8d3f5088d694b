"""The adapters of `plumeria.sql.fenced`."""

import sys
from pathlib import Path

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
APPLICATIONS = ("django", "fastapi")


def command(adapter: str) -> list[str]:
    program = Path(__file__).parents[1] / "python_driver.py"
    return [sys.executable, str(program), adapter]


def application(name: str) -> list[str]:
    program = Path(__file__).parents[1] / f"applications/{name}_bank.py"
    return [sys.executable, str(program)]
