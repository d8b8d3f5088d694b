"""Rust's `plumeria::sql::fenced`."""

import functools
import json
import os
import subprocess

from holders import ROOT
from servers import find

ADAPTERS: dict[str, tuple[str, ...]] = {"sqlx": ("postgresql",)}


@functools.cache
def command(adapter: str) -> list[str]:
    # tests/run builds it in advance, because another build can hold Cargo's lock.
    if prebuilt := os.environ.get("RUST_FENCE_DRIVER"):
        return [prebuilt]
    build = [find("cargo"), "build", "--package=plumeria"]
    # With this package, Cargo reuses most dependencies of the other tests.
    build += ["--package=workspace-features", f"--features=plumeria/{adapter}"]
    build += ["--example=fence-driver", "--message-format=json-render-diagnostics"]
    messages = map(json.loads, subprocess.check_output(build, cwd=ROOT).splitlines())
    return [message["executable"] for message in messages if message.get("executable")]
