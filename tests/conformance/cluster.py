"""A cluster of real members, and what an operator sees of it."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from launcher import Members, until

# Longest wait for something that must happen, in seconds.
DEADLINE = 30.0
# Each cluster uses a random loopback address, so no other process can be using its port.
PORT = 9101


def environment() -> dict[str, str]:
    """This process's environment, minus the variables that configure a client or a member."""
    return {k: v for k, v in os.environ.items() if not k.startswith("LOCK_")}


def wait_until(
    what: str, is_true: Callable[[], object], seconds: float = DEADLINE
) -> None:
    until(is_true, what, 0.03, seconds)


class Cluster(Members):
    # If set, the cluster has two replicas and a witness, and clients use the witness's forwarding port.
    has_one_address = False

    def __init__(self, directory: Path, replicas: int = 1) -> None:
        own = Path(tempfile.mkdtemp(dir=directory))
        if self.has_one_address and replicas == 1:
            super().__init__(own, [PORT - 1, PORT - 2, PORT - 3], witness=3)
        else:
            super().__init__(own, range(PORT, PORT + replicas))
        # The address for clients.
        self.address = f"{self.host}:{PORT}"

    def start(self, tokens: str = "clock", name: str = "plumeria") -> Cluster:
        variables = environment() | {"LOCK_SERVER_TOKENS": tokens}
        for member in sorted(self.addresses.keys() - self.running.keys()):
            flags = ["--log-mib=4", f"--name={name}"]
            if member == self.witness:
                flags.append(f"--forward-listen={self.address}")
            self.launch(member, "lock-server", variables, *flags)
        wait_until("the member serves", lambda: self._run("locks").returncode == 0)
        return self

    def primary(self) -> int:
        """Waits until all members are up, and returns the primary's id."""
        wait_until("all members", lambda: "3 of 3" in self._run("status").stdout)
        members = self._json("status")["members"]
        return next(int(it["id"]) for it in members if it["role"] == "primary")

    def force(self, name: str, token: int, is_now: bool = True) -> None:
        flags = ["--now"] if is_now else []
        result = self._run("force-release", *flags, f"--token={token}", name)
        assert result.returncode == 0, result.stderr

    def evict(self, pid: int, *flags: str) -> None:
        """Evicts the session of this process."""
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
        for member in self.addresses:
            shutil.rmtree(self.data(member))
        self.start(tokens)

    def holders(self, name: str) -> list[Any]:
        return self._parties("locks", name, "holders")

    def waiters(self, name: str, listing: str = "locks") -> list[Any]:
        return self._parties(listing, name, "waiters")

    def sessions(self) -> list[Any]:
        """The sessions of the drivers."""
        return [s for s in self._json("sessions") if "lockctl" not in s["client"]]

    def ops(self) -> int:
        """The number of ops so far. An uncached acquire or release takes one op."""
        members = self._json("status")["members"]
        return max(int(member["applied_op"] or 0) for member in members)

    def _parties(self, listing: str, name: str, role: str) -> list[Any]:
        rows = self._json(listing)
        return [party for row in rows if row["name"] == name for party in row[role]]

    def _json(self, *words: str) -> Any:
        result = self._run(*words, "--json")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def _run(self, *words: str) -> subprocess.CompletedProcess[str]:
        flags = [f"--endpoints={self.address}", "--config=/dev/null"]
        command = ["lockctl", *words, *flags]
        return subprocess.run(
            command, capture_output=True, text=True, env=environment(), check=False
        )
