"""Rejects versions of database libraries that the fence cannot work with.

The fence relies on how each library begins, ends and cancels a transaction. With an
older version, a write could commit outside the fenced transaction without any error.
A newer version is accepted as long as it has the internals that the fence uses.
"""

import functools
import pkgutil
import re
import sys

from plumeria._mistakes import UnsafeTransaction
from plumeria._sql_drivers import packages_of

# For each package: the library's name, its version attribute, and the minimum version.
# PyMySQL's `__version__` imitates mysqlclient's.
_OLDEST = {
    "asyncpg": ("asyncpg", "__version__", "0.30"),
    "django": ("Django", "__version__", "4.2"),
    "MySQLdb": ("mysqlclient", "version_info", "2.2"),
    "psycopg": ("psycopg", "__version__", "3.1.8"),
    "psycopg2": ("psycopg2", "__version__", "2.9.11"),
    "pymysql": ("PyMySQL", "VERSION", "0.10.1"),
    "sqlalchemy": ("SQLAlchemy", "__version__", "1.4.46"),
    "tortoise": ("Tortoise", "__version__", "0.25"),
}
# For each package: the highest supported version, and the internals the fence uses.
_HIGHEST = {
    "asyncpg": (
        "0.32",
        "asyncpg:Connection._protocol",
        "asyncpg:Connection._transport",
        "asyncpg.protocol:Protocol._is_cancelling",
        "asyncpg.protocol:Protocol._wait_for_cancellation",
    ),
    "django": (
        "6.1",
        "django.db:connection.in_atomic_block",
        "django.db:connection.needs_rollback",
    ),
    "psycopg": ("3.3", "psycopg:AsyncConnection.wait"),
    "sqlalchemy": ("2.1", "sqlalchemy.orm.session:_sessions.valuerefs"),
    "tortoise": (
        "1.2",
        "tortoise.backends.base.client:TransactionalDBClient._in_transaction",
        "tortoise.backends.base.client:TransactionalDBClient.acquire_connection",
        "tortoise.backends.base.client:TransactionalDBClient.savepoint",
        "tortoise.backends.base.client:TransactionalDBClient.savepoint_rollback",
        "tortoise.backends.base.client:TransactionalDBClient.release_savepoint",
    ),
}


def check_version(connection: object) -> None:
    """Raises if the connection belongs to an unsupported version of its library."""
    for package in _OLDEST.keys() & packages_of(connection):
        _check_package(package)


@functools.cache
def _check_package(package: str) -> None:
    library, attribute, minimum = _OLDEST[package]
    installed = _parse_version(getattr(sys.modules.get(package), attribute, ""))
    # A library that no longer has the attribute must be a recent version.
    if installed and installed < _parse_version(minimum):
        raise UnsafeTransaction(
            f"{library} {'.'.join(map(str, installed))} is too old for a reliable "
            f"fence; upgrade it to version {minimum} or later"
        )
    if package not in _HIGHEST:
        return
    highest, *internals = _HIGHEST[package]
    is_newer = not installed or installed[:2] > _parse_version(highest)
    if is_newer and not all(map(_exists, internals)):
        raise UnsafeTransaction(
            f"the installed version of {library} has changed internals that the fence "
            f"relies on; use {library} up to version {highest}, or pass an Adapter"
        )


def _exists(name: str) -> bool:
    try:
        pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        return False
    return True


def _parse_version(version: object) -> list[int]:
    """Extracts major, minor and patch numbers from a version string or tuple."""
    return [int(number) for number in re.findall(r"\d+", str(version))[:3]]
