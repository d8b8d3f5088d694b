"""The adapters of Go's `Database.Fenced`."""

import functools
import re
import shutil
import subprocess
from pathlib import Path

from builds import cache
from holders import ROOT
from servers import find

ALL = ("postgresql", "mysql", "sqlite")
ADAPTERS: dict[str, tuple[str, ...]] = {
    "sql": ALL,
    "pq": ("postgresql",),
    "pgx": ("postgresql",),
    "pgxpool": ("postgresql",),
    "gorm": ALL,
    "sqlx": ALL,
}
OLDEST = ("pgx", "pgxpool", "gorm", "sqlx")
EXPORTERS = ("prometheus", "otlp")


@functools.cache
def build(name: str, is_oldest: bool = False) -> str:
    program = f"{cache('fencing')}/go-{name}{'-oldest' * is_oldest}"
    flags = ["-mod=mod", f"-modfile={oldest_module(program)}"] if is_oldest else []
    subprocess.run(
        [find("go"), "build", "-buildvcs=false", *flags, "-o", program],
        cwd=ROOT / "clients/go/sqltest" / name,
        check=True,
    )
    return program


def oldest_module(program: str) -> Path:
    """Writes a go.mod that selects the versions that the adapters require."""
    directory, module = ROOT / "clients/go", Path(f"{program}.mod")
    text = (directory / "sqltest/go.mod").read_text()
    for adapter in sorted(directory.glob("*fence/go.mod")):
        direct = re.findall(r"^\t(?!example)(\S+) (\S+)$", adapter.read_text(), re.M)
        ((path, version),) = direct
        text += f"replace {path} => {path} {version}\n"
    module.write_text(text)
    shutil.copy(directory / "sqltest/go.sum", module.with_suffix(".sum"))
    return module


def oldest(adapter: str) -> list[str]:
    return [build("driver", is_oldest=True), adapter]


def command(adapter: str) -> list[str]:
    return [build("driver"), adapter]


def observed(exporter: str) -> list[str]:
    return [build("observed"), exporter]
