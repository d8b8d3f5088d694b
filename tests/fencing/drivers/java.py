"""Java's `Fence.run`, and `FencedTransactions` of the starter for Spring Boot."""

import functools
import subprocess

from holders import ROOT
from servers import find

ALL = ("postgresql", "mysql", "sqlite")
ADAPTERS: dict[str, tuple[str, ...]] = {
    "jdbc": ALL,
    "jdbc_manual_commit": ("postgresql", "mysql"),
    "jdbc_template": ALL,
    "jpa": ("postgresql", "mysql"),
}
APPLICATIONS = ("spring",)


@functools.cache
def build() -> list[str]:
    """Returns the command of a JVM, without its main class."""
    # The tests of the library compile in the same folders, and take the same lock.
    maven = ["flock", "pom.xml", find("mvn"), "-B", "-q", "-Psqltest", "-pl=sqltest"]
    subprocess.run([*maven, "-am", "compile"], cwd=ROOT / "clients/java", check=True)
    target = ROOT / "clients/java/sqltest/target"
    path = f"{target}/classes:{(target / 'classpath').read_text()}"
    return [find("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path]


def command(adapter: str) -> list[str]:
    return [*build(), "bank.Driver", adapter]


def application(name: str) -> list[str]:
    return [*build(), "bank.Bank"]
