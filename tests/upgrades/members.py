"""Three real members, each of which can run a different version on its data directory."""

import json
import os
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import builds
from launcher import TIMEOUT, Members, until

ALL = (1, 2, 3)


class Version:
    """A directory with lock-server and lockctl."""

    def __init__(self, directory: Path) -> None:
        self.server, self.lockctl = str(directory / "lock-server"), str(directory / "lockctl")


class Cluster(Members):
    def __init__(self, directory: Path, operator: Version, witness: int | None) -> None:
        super().__init__(directory, [9100 + member for member in ALL], witness)
        self.operator = operator
        # The user's settings must not point a client at another cluster.
        self.variables = {"PATH": os.environ["PATH"], "LOCK_CONFIG": os.devnull, "LOCK_ENDPOINTS": self.endpoints}

    def unpack(self, fixture: str) -> None:
        """Takes the data directories of a fixture in tests/stored, and their addresses."""
        archive = builds.CHECKOUT / f"tests/stored/fixtures/{fixture}.tar.xz"
        subprocess.run(["tar", "--no-same-owner", "-xf", archive, "-C", self.directory], check=True)
        self.list = ",".join(f"{member}=unix:member-{member}.sock" for member in ALL)
        self.variables["LOCK_ENDPOINTS"] = ",".join(f"unix:member-{member}.sock" for member in ALL)

    def start(self, members: Iterable[int], version: Version) -> None:
        for member in members:
            # The scenarios search only the output since the last start.
            self.log(member).write_bytes(b"")
            self.launch(member, version.server, {"RUST_LOG": "info"}, "--log-mib=4")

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
        """Returns the cluster's status, or `None` if it is unavailable."""
        result = self.lockctl("--connect-timeout=1s", "status", "--json")
        if result.returncode != 0:
            return None
        return json.loads(result.stdout)

    def settle(self) -> None:
        """Waits until all members are in sync, and the replicas report their state hashes at the same op."""

        def is_settled() -> bool:
            assert not self.ended(), f"the members {self.ended()} have ended"
            status = self.status()
            if not status or len(status["members"]) < len(ALL) or set(status["view"]["in_sync"]) != set(ALL):
                return False
            replicas = [member for member in status["members"] if member["id"] != self.witness]
            ops = {member["applied_op"] for member in replicas}
            if len(ops) > 1 or None in ops:
                return False
            assert len({member["state_hash"] for member in replicas}) == 1, f"the members' states differ: {status}"
            return True

        until(is_settled, "the members to catch up")
