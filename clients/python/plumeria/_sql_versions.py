"""Rejects database libraries that are older than those the fence is tested with.

The fence relies on how each library begins, ends and cancels a transaction. With an
older version, a write could commit outside the fenced transaction without any error.
"""

from __future__ import annotations

import functools
import re
import sys

from plumeria._mistakes import UnsafeTransaction
from plumeria._sql_drivers import packages_of

# By package: the library's name, the attribute with its version, and the minimum.
# PyMySQL's `__version__` imitates that of mysqlclient.
_OLDEST = {
    "asyncpg": ("asyncpg", "__version__", "0.27"),
    "django": ("Django", "__version__", "4.2"),
    "MySQLdb": ("mysqlclient", "version_info", "2.2"),
    "psycopg": ("psycopg", "__version__", "3.1.8"),
    "psycopg2": ("psycopg2", "__version__", "2.9.5"),
    "pymysql": ("PyMySQL", "VERSION", "0.10.1"),
    "sqlalchemy": ("SQLAlchemy", "__version__", "1.4.46"),
    "tortoise": ("Tortoise", "__version__", "0.25"),
}


def check_version(connection: object) -> None:
    """Raises if the connection belongs to a library that is too old."""
    for package in _OLDEST.keys() & packages_of(connection):
        _check_package(package)


@functools.cache
def _check_package(package: str) -> None:
    library, attribute, minimum = _OLDEST[package]
    installed = _numbers(getattr(sys.modules.get(package), attribute, ""))
    # A library that no longer has the attribute is a new one.
    if installed and installed < _numbers(minimum):
        raise UnsafeTransaction(
            f"{library} {'.'.join(map(str, installed))} is too old for a reliable "
            f"fence; upgrade it to version {minimum} or later"
        )


def _numbers(version: object) -> list[int]:
    """Major, minor and patch number of a version, which is a string or a tuple."""
    return [int(number) for number in re.findall(r"\d+", str(version))[:3]]
