"""Java's `Fence.run`, and the Spring Boot starter's `FencedTransactions`."""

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
OLDEST = tuple(ADAPTERS)
EXPORTERS = ("prometheus", "otlp")


@functools.cache
def build(module: str = "sqltest", is_oldest: bool = False) -> list[str]:
    """Returns the JVM command line, without the main class."""
    # The library's tests compile into the same directories, and take the same lock.
    maven = ["flock", "pom.xml", find("mvn"), "-B", "-q", f"-pl={module}", "-am"]
    maven.append(f"-P{module},oldest" if is_oldest else f"-P{module}")
    subprocess.run([*maven, "compile"], cwd=ROOT / "clients/java", check=True)
    target = ROOT / "clients/java" / module / "target" / ("oldest" if is_oldest else "")
    path = f"{target}/classes:{(target / 'classpath').read_text()}"
    return [find("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path]


def command(adapter: str) -> list[str]:
    return [*build(), "bank.Driver", adapter]


def oldest(adapter: str) -> list[str]:
    return [*build(is_oldest=True), "bank.Driver", adapter]


def application(name: str) -> list[str]:
    return [*build(), "bank.Bank"]


def observed(exporter: str) -> list[str]:
    return [*build("observed"), "observed.Observed", exporter]
