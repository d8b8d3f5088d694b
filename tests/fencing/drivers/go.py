"""The adapters of Go's `Database.Fenced`."""

import functools
import os
import subprocess

from holders import ROOT
from servers import find

ALL = ("postgresql", "mysql", "sqlite")
ADAPTERS: dict[str, tuple[str, ...]] = {
    "sql": ALL,
    "pgx": ("postgresql",),
    "pgxpool": ("postgresql",),
    "gorm": ALL,
    "sqlx": ALL,
}


@functools.cache
def build() -> str:
    program = f"{os.environ['FENCING_FILES']}/go-driver"
    subprocess.run(
        [find("go"), "build", "-buildvcs=false", "-o", program, "./driver"],
        cwd=ROOT / "clients/go/sqltest",
        env=os.environ | {"CGO_CFLAGS": "-O0"},
        check=True,
    )
    return program


def command(adapter: str) -> list[str]:
    return [build(), adapter]
