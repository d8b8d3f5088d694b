"""Starts and stops real members for the Python suites."""

import contextlib
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

# Longest wait for something that must happen, in seconds.
TIMEOUT = 120


def until(condition: Callable[[], object], what: str, interval: float = 0.1, seconds: float = TIMEOUT) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {seconds} s for: {what}")
        time.sleep(interval)


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        bound = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in bound]


def spawn(command: list[str], log: Path, **options: Any) -> subprocess.Popen[bytes]:
    """Starts a process in the directory of `log`, and appends its output to that file."""
    with log.open("ab") as out:
        return subprocess.Popen(command, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=out, stderr=out, **options)


class Members:
    """Members 1, 2, ... with one port each. They keep their addresses and their data between starts."""

    def __init__(self, directory: Path, ports: Iterable[int], witness: int | None = None) -> None:
        # No other process uses this random loopback address, so none can take a dead member's port.
        self.host = "127." + ".".join(str(random.randint(2, 254)) for _ in range(3))
        self.addresses = {member: f"{self.host}:{port}" for member, port in enumerate(ports, 1)}
        self.endpoints = ",".join(self.addresses.values())
        self.list = ",".join(f"{n}={it}{'/witness' if n == witness else ''}" for n, it in self.addresses.items())
        self.directory, self.witness = directory, witness
        # A member that exits on its own stays here until `stop` or its next start.
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def data(self, member: int) -> Path:
        return self.directory / f"data-{member}"

    def log(self, member: int) -> Path:
        return self.directory / f"member-{member}.log"

    def flags(self, member: int) -> list[str]:
        return [f"--id={member}", f"--cluster={self.list}", f"--data-dir={self.data(member)}", "--allow-volatile"]

    def launch(self, member: int, program: str, variables: dict[str, str], *flags: str) -> None:
        # Earlier versions ignore the variable, but would reject the flag.
        variables = {"LOCK_SERVER_AUTO_INIT": "true", **variables}
        self.running[member] = spawn([program, *self.flags(member), *flags], self.log(member), env=variables)

    def stop(self, members: Iterable[int], how: signal.Signals = signal.SIGKILL) -> None:
        """Signals all these members first, and then waits for them to exit."""
        processes = {member: self.running[member] for member in members}
        for process in processes.values():
            process.send_signal(how)
        for member, process in processes.items():
            process.wait(TIMEOUT)
            self.running.pop(member, None)

    def kill(self, *members: int) -> None:
        """Kills these members, or all, one after the other."""
        for member in members or list(self.running):
            self.stop([member])

    def pause(self) -> None:
        for process in self.running.values():
            process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        for process in self.running.values():
            process.send_signal(signal.SIGCONT)

    def ended(self) -> set[int]:
        """The members that have exited on their own."""
        return {member for member, process in self.running.items() if process.poll() is not None}
