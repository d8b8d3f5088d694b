"""Three real members, each of which can run another version on its data directory."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import random
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

ALL = (1, 2, 3)
# Longest wait for something that must happen.
DEADLINE_SECONDS = 120


def until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited {DEADLINE_SECONDS} s for {what}"
        time.sleep(0.1)


class Version:
    """A folder with lock-server and lockctl."""

    def __init__(self, folder: str) -> None:
        self.server, self.lockctl = (str(Path(folder, name).resolve()) for name in ("lock-server", "lockctl"))
        self._help = subprocess.check_output([self.lockctl, "run", "--help"], text=True)

    def has(self, flag: str) -> bool:
        """Whether `lockctl run` has this flag, and so whether the server has the feature behind it."""
        return flag in self._help

    def knows_all_ops(self) -> bool:
        """The latest ops came together with this flag."""
        return self.has("--transfer")


class Cluster:
    def __init__(self, folder: Path, operator: Version, witness: int | None) -> None:
        # Each cluster has a random loopback address, so no other program uses its ports.
        host = "127." + ".".join(str(random.randint(2, 254)) for _ in range(3))
        self.addresses = {member: f"{host}:{9100 + member}" for member in ALL}
        self.metrics = {member: f"{host}:{9110 + member}" for member in ALL}
        self.folder, self.operator, self.witness = folder, operator, witness
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # No setting of the user may lead a client to another cluster.
        self.variables = {
            "PATH": os.environ["PATH"],
            "LOCK_CONFIG": os.devnull,
            "LOCK_ENDPOINTS": ",".join(self.addresses.values()),
        }

    def data(self, member: int) -> Path:
        return self.folder / f"data-{member}"

    def log(self, member: int) -> Path:
        """The output of the member since its last start."""
        return self.folder / f"member-{member}.log"

    def start(self, members: Iterable[int], version: Version, *flags: str) -> None:
        listed = ",".join(f"{n}={it}{'/witness' if n == self.witness else ''}" for n, it in self.addresses.items())
        for member in members:
            command = [version.server, f"--id={member}", f"--cluster={listed}", f"--data-dir={self.data(member)}"]
            command += ["--allow-volatile", "--log-mib=4", f"--metrics-listen={self.metrics[member]}", *flags]
            with self.log(member).open("wb") as log:
                self.processes[member] = subprocess.Popen(command, env={"RUST_LOG": "info"}, stdout=log, stderr=log)

    def stop(self, members: Iterable[int], how: signal.Signals = signal.SIGKILL) -> None:
        processes = [self.processes[member] for member in members]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            process.wait(DEADLINE_SECONDS)

    def running(self) -> set[int]:
        return {member for member, process in self.processes.items() if process.poll() is None}

    def lockctl(self, *words: str, version: Version | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [(version or self.operator).lockctl, *words],
            cwd=self.folder,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_SECONDS,
        )

    def ask(self, *words: str, version: Version | None = None) -> str:
        """Returns the output of a command that must succeed."""
        result = self.lockctl(f"--connect-timeout={DEADLINE_SECONDS}s", *words, version=version)
        assert result.returncode == 0, result
        return result.stdout

    def status(self) -> Any:  # noqa: ANN401
        """Returns the status of the cluster, or `None` if it does not serve."""
        result = self.lockctl("--connect-timeout=1s", "status", "--json")
        if result.returncode != 0:
            return None
        status = json.loads(result.stdout)
        states = {(it["applied_op"], it["state_hash"]) for it in status["members"] if it["id"] != self.witness}
        assert len(states) == len(dict(states)), f"members have different states after the same op: {status}"
        return status

    def snapshots(self, member: int) -> int:
        """The number of snapshots that the member has made durable since its start."""
        with contextlib.closing(http.client.HTTPConnection(self.metrics[member], timeout=DEADLINE_SECONDS)) as port:
            port.request("GET", "/metrics")
            (count,) = re.findall(rb"\nplumeria_snapshots_total (\d+)", port.getresponse().read())
        return int(count)

    def settle(self, ignored: int | None = None) -> None:
        """Waits until each member has ended or has caught up, or until no majority runs."""
        last_op = 0

        def is_settled() -> bool:
            nonlocal last_op
            if len(running := self.running() - {ignored}) < 2:
                return True
            if not (status := self.status()):
                return False
            applied = {it["id"]: it["applied_op"] for it in status["members"] if it["applied_op"] is not None}
            last_op = last_op or max(applied.values())
            in_sync = applied.keys() & status["view"]["in_sync"]
            return running <= in_sync and all(applied[it] >= last_op for it in running if it != self.witness)

        until(is_settled, "the members to catch up")
