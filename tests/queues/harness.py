"""The processes of an application, and the events that they record."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import launcher
from samples import samples

HERE = Path(__file__).parent
TIMEOUT_SECONDS = 300


class Event(NamedTuple):
    order: int
    token: int
    time: float


def sample(language: str, page: str = "background-jobs") -> str:
    """Returns the guide's only code block in this language."""
    (code,) = samples(f"docs/guides/{page}.md", language)
    return code


def record(kind: str, order: int, token: int = 0) -> None:
    """The line is appended in a single write, so processes can share the file."""
    with open(f"{kind}.events", "a") as file:
        # A kill can cut a write short at a page boundary, but a 64-byte line never
        # crosses one.
        file.write(f"{order} {token} {time.monotonic():.6f}".ljust(63) + "\n")


def events(kind: str) -> list[Event]:
    path = Path(f"{kind}.events")
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return [Event(int(a), int(b), float(c)) for a, b, c in map(str.split, lines)]


def until(what: str, holds: Callable[[], object], pause: float = 0.1) -> None:
    launcher.until(holds, what, pause, TIMEOUT_SECONDS)


def celery_worker(module: str, level: str) -> list[str]:
    options = "--concurrency 2 --without-mingle --without-gossip --without-heartbeat"
    arguments = f"-m celery -q -A {module} worker {options} --loglevel {level}"
    return [sys.executable, *arguments.split()]


class Processes:
    """Process groups whose output goes to the file `log`."""

    def __init__(self) -> None:
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: list[str]) -> None:
        """First kills any earlier process with this name."""
        self.kill(name)
        with open("log", "ab") as log:
            self.running[name] = subprocess.Popen(
                command, stdout=log, stderr=log, start_new_session=True
            )

    def signal(self, name: str, number: int) -> None:
        os.killpg(self.running[name].pid, number)

    def kill(self, name: str) -> None:
        if process := self.running.pop(name, None):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
