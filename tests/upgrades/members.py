"""Three real members, each of which can run another version on its data directory."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from launcher import TIMEOUT, Members, until

ALL = (1, 2, 3)


class Version:
    """A directory with lock-server and lockctl."""

    def __init__(self, directory: str) -> None:
        self.server, self.lockctl = (str(Path(directory, name).resolve()) for name in ("lock-server", "lockctl"))
        self._help = subprocess.check_output([self.lockctl, "run", "--help"], text=True)

    def has(self, flag: str) -> bool:
        """Whether `lockctl run` has this flag, and so whether the server has the feature behind it."""
        return flag in self._help

    def knows_all_ops(self) -> bool:
        """The latest ops came together with this flag."""
        return self.has("--as ")


class Cluster(Members):
    def __init__(self, directory: Path, operator: Version, witness: int | None) -> None:
        super().__init__(directory, [9100 + member for member in ALL], witness)
        self.metrics = {member: f"{self.host}:{9110 + member}" for member in ALL}
        self.operator = operator
        # No setting of the user may lead a client to another cluster.
        self.variables = {"PATH": os.environ["PATH"], "LOCK_CONFIG": os.devnull, "LOCK_ENDPOINTS": self.endpoints}

    def start(self, members: Iterable[int], version: Version, *flags: str) -> None:
        for member in members:
            # The scenarios search only the output since the last start.
            self.log(member).write_bytes(b"")
            metrics = f"--metrics-listen={self.metrics[member]}"
            self.launch(member, version.server, {"RUST_LOG": "info"}, "--log-mib=4", metrics, *flags)

    def alive(self) -> set[int]:
        return self.running.keys() - self.ended()

    def lockctl(self, *words: str, version: Version | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [(version or self.operator).lockctl, *words],
            cwd=self.directory,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )

    def ask(self, *words: str, version: Version | None = None) -> str:
        """Returns the output of a command that must succeed."""
        result = self.lockctl(f"--connect-timeout={TIMEOUT}s", *words, version=version)
        assert result.returncode == 0, result
        return result.stdout

    def status(self) -> Any:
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
        with contextlib.closing(http.client.HTTPConnection(self.metrics[member], timeout=TIMEOUT)) as port:
            port.request("GET", "/metrics")
            (count,) = re.findall(rb"\nplumeria_snapshots_total (\d+)", port.getresponse().read())
        return int(count)

    def settle(self, ignored: int | None = None) -> None:
        """Waits until each member has ended or has caught up, or until no majority runs."""
        last_op = 0

        def is_settled() -> bool:
            nonlocal last_op
            if len(running := self.alive() - {ignored}) < 2:
                return True
            if not (status := self.status()):
                return False
            applied = {it["id"]: it["applied_op"] for it in status["members"] if it["applied_op"] is not None}
            last_op = last_op or max(applied.values())
            in_sync = applied.keys() & status["view"]["in_sync"]
            return running <= in_sync and all(applied[it] >= last_op for it in running if it != self.witness)

        until(is_settled, "the members to catch up")
