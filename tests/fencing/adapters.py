"""Chooses the adapters for the scenarios, and gives each two holders and a database."""

import contextlib
import importlib
import os
import pkgutil
import sqlite3
import uuid
from types import ModuleType
from typing import NamedTuple

import drivers
import servers
import stores
from drivers import Driver

# The servers that run each dialect.
SERVERS = {
    "postgresql": ("postgresql", "pgbouncer"),
    "mysql": ("mysql", "mariadb"),
    "sqlite": ("sqlite",),
}


class Target(NamedTuple):
    language: str
    adapter: str
    server: str

    def command(self) -> list[str]:
        return list(languages()[self.language].command(self.adapter))


class OldestTarget(Target):
    """A target that uses the oldest library version listed in the manual."""

    def command(self) -> list[str]:
        return list(languages()[self.language].oldest(self.adapter))


def name_of(target: Target) -> str:
    version = "oldest" if isinstance(target, OldestTarget) else "newest"
    return "-".join([*target, version])


def wants_all() -> bool:
    choice = os.environ.get("FENCING_ADAPTERS", "first")
    assert choice in ("first", "all"), "FENCING_ADAPTERS must be first or all"
    return choice == "all"


def languages() -> dict[str, ModuleType]:
    names = [module.name for module in pkgutil.iter_modules(drivers.__path__)]
    return {name: importlib.import_module(f"drivers.{name}") for name in names}


def targets() -> list[Target]:
    """All adapters on all their servers, or the first of each language."""
    chosen = []
    for language, module in languages().items():
        found = [
            Target(language, adapter, server)
            for adapter, dialects in module.ADAPTERS.items()
            for dialect in dialects
            for server in SERVERS[dialect]
        ]
        chosen += found if wants_all() else found[:1]
    return chosen


def oldest_targets() -> list[Target]:
    """The oldest versions on PostgreSQL and MySQL, only in a run with all adapters."""
    if not wants_all():
        return []
    return [
        OldestTarget(*target)
        for target in targets()
        if target.server in ("postgresql", "mysql")
        and target.adapter in getattr(languages()[target.language], "OLDEST", ())
    ]


def each_adapter() -> list[Target]:
    """Each adapter on the first of its servers."""
    return [
        Target(language, adapter, SERVERS[dialects[0]][0])
        for language, module in languages().items()
        for adapter, dialects in module.ADAPTERS.items()
    ]


class Pair:
    """Two holders of one lock. The token of `new` is greater than that of `old`.

    They use different lock clusters, so both locks stay valid. That way a client-side
    check cannot hide a bug in the fence: only the database can reject `old`.
    """

    def __init__(
        self,
        target: Target,
        store: stores.Sql,
        clusters: tuple[servers.LockCluster, ...],
    ) -> None:
        self.target, self.store, self.clusters = target, store, clusters
        self.command = target.command()
        self.stack: contextlib.ExitStack | None = None

    def start_over(self) -> None:
        """Gives both holders a new lock, and sets the balance to 100."""
        if not self.stack:
            self._start()
        self.name = f"test/{uuid.uuid4()}"
        self.old.start_over(self.name)
        self.new.start_over(self.name)
        self.store.run("UPDATE accounts SET balance = 100")
        self.store.run("DROP TABLE IF EXISTS scratch")

    def _start(self) -> None:
        self.stack = contextlib.ExitStack()
        url, variables = self.store.url, {}
        if self.target.server == "pgbouncer":
            url = self.stack.enter_context(servers.pgbouncer(url))
            variables["PGBOUNCER"] = "1"
        self.old, self.new = (
            Driver(self.command, url, LOCK_ENDPOINTS=cluster.endpoints, **variables)
            for cluster in self.clusters
        )
        self.stack.callback(self.old.close)
        self.stack.callback(self.new.close)

    def close(self) -> None:
        if self.stack:
            self.stack.close()
        self.stack = None

    def is_blocked(self) -> bool:
        """Whether a transaction is waiting for another one or, in SQLite, would have
        to.
        """
        if self.store.dialect == "postgresql":
            return bool(self.store.run("SELECT 1 FROM pg_locks WHERE NOT granted"))
        if self.store.dialect == "mysql":
            return "LOCK WAIT" in self.store.run("SHOW ENGINE INNODB STATUS")[0][2]
        with contextlib.closing(sqlite3.connect(self.store.address, timeout=0)) as db:
            try:
                db.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError:
                return True
        return False
