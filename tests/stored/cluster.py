"""Members of any version in one directory. Their addresses are relative Unix sockets, so the directory can move."""

import json
import os
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from formats import Store
from launcher import TIMEOUT, Members, until

FIXTURES = Path(__file__).parent / "fixtures"
# The commands that show the replicated state and the history, whatever today's date is.
LISTINGS = {
    "locks": [],
    "semaphores": [],
    "sessions": [],
    "marks": [],
    "reservations": [],
    "history": ["--since=2026-01-01", "--until=2100-01-01"],
}


def unpack(name: str, directory: Path) -> None:
    subprocess.run(["tar", "--no-same-owner", "-xf", FIXTURES / f"{name}.tar.xz", "-C", directory], check=True)


class Cluster(Members):
    def __init__(self, directory: Path, programs: Path, size: int = 1, durability: str = "nvm") -> None:
        super().__init__(directory, [])
        self.addresses = {member: f"unix:member-{member}.sock" for member in range(1, size + 1)}
        self.list = ",".join(f"{member}={address}" for member, address in self.addresses.items())
        self.programs, self.durability = programs, durability
        self.server_variables: dict[str, str] = {}
        self.client_variables = {"PATH": os.environ["PATH"], "LOCK_CONFIG": os.devnull}
        self.client_variables["LOCK_ENDPOINTS"] = ",".join(self.addresses.values())

    def flags(self, member: int) -> list[str]:
        flags = [f"--id={member}", f"--cluster={self.list}", f"--data-dir=data-{member}", "--allow-volatile"]
        flags += ["--log-mib=4", f"--durability={self.durability}"]
        if self.durability == "ring":
            flags.append(f"--memory-dir=memory-{member}")
        return flags

    def start(self, members: Iterable[int] = ()) -> None:
        """Starts these members, or all."""
        for member in members or self.addresses:
            self.launch(member, str(self.programs / "lock-server"), self.server_variables)

    def serve(self) -> None:
        """Starts all members, and waits until they are in sync."""
        self.start()
        self.wait_for_members(len(self.addresses))

    def wait_for_members(self, count: int) -> None:
        def are_in_sync() -> bool:
            assert not self.ended(), [self.log(member).read_text() for member in self.ended()]
            result = self.run("lockctl", "--connect-timeout=1s", "status", "--json")
            view = json.loads(result.stdout)["view"] if result.returncode == 0 else None
            return view is not None and len(view["in_sync"]) >= count

        until(are_in_sync, f"{count} members in sync")

    def run(self, program: str, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.programs / program, *words],
            cwd=self.directory,
            env=self.client_variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )

    def output(self, program: str, *words: str) -> str:
        """Runs a command that must succeed."""
        result = self.run(program, *words)
        assert result.returncode == 0, result
        return result.stdout

    def lockctl(self, *words: str) -> str:
        return self.output("lockctl", f"--connect-timeout={TIMEOUT}s", *words)

    def listing(self, name: str) -> Any:
        return json.loads(self.lockctl(name, *LISTINGS[name], "--json"))

    def store(self, member: int) -> Store:
        """The store with the member's log and snapshots."""
        return Store(self.directory / f"memory-{member}" if self.durability == "ring" else self.data(member))

    def take_snapshots(self) -> None:
        """Fills the log until each member has a new snapshot."""
        before = {member: self.store(member).snapshot() for member in self.running}
        flags = ["--all"] if "--all" in self.lockctl("run", "--help") else []

        def fill() -> bool:
            self.lockctl("run", *flags, *(f"{number:0255}" for number in range(64)), "--", "true")
            return all(self.store(member).snapshot() != snapshot for member, snapshot in before.items())

        until(fill, "new snapshots", interval=0)
