"""The adapters of Node's `fenced`."""

import functools
import os
import shutil
import subprocess
from pathlib import Path

from adapters import wants_all
from builds import cache, copy_node_package
from holders import ROOT
from servers import find

ALL = ("postgresql", "mysql", "sqlite")
ADAPTERS: dict[str, tuple[str, ...]] = {
    "pg": ("postgresql",),
    "pg_client": ("postgresql",),
    "mysql2": ("mysql",),
    "better_sqlite3": ("sqlite",),
    "knex": ALL,
    "drizzle": ALL,
    "kysely": ("postgresql", "mysql"),
    "kysely_oldest": ("postgresql",),
    "postgres_js": ("postgresql",),
    "postgres_js_3": ("postgresql",),
    "prisma": ("postgresql", "mysql"),
    "sequelize": ("postgresql", "mysql"),
    "typeorm": ("postgresql", "mysql"),
}
OLDEST = ("pg", "mysql2", "knex", "drizzle", "sequelize", "typeorm")
APPLICATIONS = ("express",)
EXPORTERS = ("prometheus", "otlp")
# For tenants.mjs. It is not in schema.prisma, because users copy from that file.
ORDER_MODEL = "model Order {\n  id Int @id\n  tenant String\n}\n"


@functools.cache
def copy_library() -> Path:
    package = cache("fencing") / "node"
    copy_node_package(package)
    tests = ROOT / "clients/node/sqltest"
    unused = shutil.ignore_patterns("node_modules")
    shutil.copytree(tests, package / "sqltest", ignore=unused, dirs_exist_ok=True)
    return package


@functools.cache
def with_packages(kind: str) -> Path:
    """Returns a copy of the tests with the packages from KIND.json installed."""
    directory, tests = copy_library() / kind, ROOT / "clients/node/sqltest"
    unused = shutil.ignore_patterns("package.json", "node_modules")
    shutil.copytree(tests, directory, ignore=unused, dirs_exist_ok=True)
    shutil.copy(tests / f"{kind}.json", directory / "package.json")
    install = ["install", "--ignore-scripts", "--no-audit", "--legacy-peer-deps"]
    subprocess.run([find("npm"), *install], cwd=directory, check=True)
    return directory


@functools.cache
def build() -> Path:
    """Installs the drivers. Returns the test directory."""
    npm, tests = find("npm"), copy_library() / "sqltest"
    run = functools.partial(subprocess.run, cwd=tests, check=True)
    run([npm, "install", "--ignore-scripts", "--no-audit", "--no-fund"])
    sqlite = (
        tests / "node_modules/better-sqlite3-oldest/build/Release/better_sqlite3.node"
    )
    if wants_all() and not sqlite.exists():
        # That version has no prebuilt binary, so compile one against this Node's
        # headers.
        variables = {
            "npm_config_build_from_source": "true",
            "npm_config_nodedir": str(Path(find("node")).resolve().parents[1]),
            "CFLAGS": "-O0",
            "CXXFLAGS": "-O0",
        }
        run([npm, "rebuild", "better-sqlite3-oldest"], env=os.environ | variables)
    return tests


@functools.cache
def generate_prisma_clients(tests: Path) -> None:
    schema = (tests / "schema.prisma").read_text() + ORDER_MODEL
    # The engine would otherwise be downloaded, but only migrations need it.
    variables = {"PRISMA_SCHEMA_ENGINE_BINARY": find("true"), "CHECKPOINT_DISABLE": "1"}
    for provider in ("postgresql", "mysql"):
        own = tests / f"{provider}.prisma"
        own.write_text(schema.replace("postgresql", provider))
        generate = ["node_modules/.bin/prisma", "generate", f"--schema={own}"]
        subprocess.run(generate, cwd=tests, env=os.environ | variables, check=True)


def command(adapter: str, program: str = "driver.mjs") -> list[str]:
    if adapter == "prisma":
        generate_prisma_clients(build())
    return [find("node"), str(build() / program), adapter]


def oldest(adapter: str) -> list[str]:
    return [find("node"), str(with_packages("oldest") / "driver.mjs"), adapter]


def in_runtime(runtime: str) -> list[str]:
    """Returns the command that runs runtimes.mjs in Bun or Deno."""
    directory = with_packages("runtimes")
    # The package's script links the binary for this platform.
    subprocess.run([find("npm"), "rebuild", runtime], cwd=directory, check=True)
    flags = {"bun": ["--no-install"], "deno": ["run", "--allow-all"]}[runtime]
    program = directory / "node_modules/.bin" / runtime
    return [str(program), *flags, str(directory / "runtimes.mjs")]


def observed(exporter: str) -> list[str]:
    return [find("node"), str(with_packages("exporters") / "observed.mjs"), exporter]


def application(name: str) -> list[str]:
    return [find("node"), str(build() / "bank.mjs")]
