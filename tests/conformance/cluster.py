"""A cluster of one real member, and what an operator sees of it."""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# Longest wait for something that must happen, in seconds.
DEADLINE = 30.0
# Each cluster has a random loopback address, so no other program uses its port.
PORT = 9101


def program(name: str) -> str:
    folder = os.environ.get("LOCK_BIN")
    return str(Path(folder, name)) if folder else name


def environment() -> dict[str, str]:
    """The variables of this process, without those that configure a client or a member."""
    return {k: v for k, v in os.environ.items() if not k.startswith("LOCK_")}


def wait_until(what: str, is_true: Callable[[], object]) -> None:
    if not becomes_true(is_true, DEADLINE):
        raise AssertionError(f"not in time: {what}")


def becomes_true(is_true: Callable[[], object], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not is_true():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.03)
    return True


class Cluster:
    """It keeps its address and its data between starts."""

    def __init__(self, folder: Path) -> None:
        host = "127." + ".".join(str(random.randint(2, 254)) for _ in range(3))
        self.address = f"{host}:{PORT}"
        self.data = folder / f"data-{host}"
        self.log = folder / f"member-{host}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, tokens: str = "clock") -> Cluster:
        flags = ["--id=1", f"--cluster=1={self.address}", f"--data-dir={self.data}"]
        flags += ["--allow-volatile", "--log-mib=4"]
        with self.log.open("ab") as log:
            command = [program("lock-server"), *flags]
            variables = environment() | {"LOCK_SERVER_TOKENS": tokens}
            self.process = subprocess.Popen(command, stderr=log, env=variables)
        wait_until("the member serves", lambda: self._run("locks").returncode == 0)
        return self

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def pause(self) -> None:
        assert self.process
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self.process
        self.process.send_signal(signal.SIGCONT)

    def force(self, name: str, token: int, is_now: bool = True) -> None:
        flags = ["--now"] if is_now else []
        result = self._run("force-release", *flags, f"--token={token}", name)
        assert result.returncode == 0, result.stderr

    def evict(self, pid: int, *flags: str) -> None:
        """Ends the session of this process."""
        sessions = self._json("sessions", "--all")
        numbers = [str(it["session"]) for it in sessions if it["pid"] == pid]
        result = self._run("end-session", *flags, *numbers)
        assert result.returncode == 0, result.stderr

    def outcome(self, job: str) -> str | None:
        """The outcome of the latest run."""
        runs = self._json("marks", "--jobs")
        return next((run["outcome"] for run in runs if run["name"] == job), None)

    def replace(self, tokens: str = "clock") -> None:
        """Starts another cluster at the same address."""
        self.kill()
        shutil.rmtree(self.data)
        self.start(tokens)

    def holders(self, name: str) -> list[Any]:
        return self._parties("locks", name, "holders")

    def waiters(self, name: str, listing: str = "locks") -> list[Any]:
        return self._parties(listing, name, "waiters")

    def sessions(self) -> list[Any]:
        """The sessions of the drivers."""
        return [s for s in self._json("sessions") if "lockctl" not in s["client"]]

    def ops(self) -> int:
        """The number of ops so far. An acquire and a release that are not cached take one each."""
        return int(self._json("status")["members"][0]["applied_op"])

    def _parties(self, listing: str, name: str, role: str) -> list[Any]:
        rows = self._json(listing)
        return [party for row in rows if row["name"] == name for party in row[role]]

    def _json(self, *words: str) -> Any:
        result = self._run(*words, "--json")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def _run(self, *words: str) -> subprocess.CompletedProcess[str]:
        flags = [f"--endpoints={self.address}", "--config=/dev/null"]
        command = [program("lockctl"), *words, *flags]
        return subprocess.run(
            command, capture_output=True, text=True, env=environment(), check=False
        )
