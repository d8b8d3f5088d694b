"""A careless operator, who loses the lock cluster's data in ordinary ways."""

import json
import os
import random
import shutil
import signal
import uuid
from collections.abc import Callable
from pathlib import Path

import servers


class Operator:
    """Operates on three members. `work` returns once clients have used the cluster."""

    def __init__(
        self, locks: servers.LockCluster, work: Callable[[], object], seed: int = 1
    ) -> None:
        self.locks, self.work = locks, work
        self.dice = random.Random(seed)

    def empty_all_directories(self) -> None:
        self.work()
        self.locks.lose_all_data()
        self.locks.start()

    def roll_back_all_directories(self) -> None:
        self._copy(*self.locks.addresses)
        self.work()
        self.locks.kill()
        self._put_back(*self.locks.addresses)
        self.locks.start()

    def roll_back_one_directory(self, pause: bool = False) -> int:
        """Leaves the newest entries only on the primary, and kills or pauses it.

        Returns the number of that member.
        """
        self.wait_until_in_sync()
        status = json.loads(self.locks.lockctl("status", "--json").stdout)
        primary: int = status["view"]["primary"]
        copied, absent = self.locks.addresses.keys() - {primary}
        self._copy(copied)
        self.locks.kill(absent)
        self.work()
        if pause:
            self.locks.running[primary].send_signal(signal.SIGSTOP)
        else:
            self.locks.kill(primary)
        self.locks.kill(copied)
        self._put_back(copied)
        self.locks.start(copied, absent)
        return primary

    def recover_from_survivor(self, lags: bool, max_lease: int) -> list[str]:
        """Loses two disks, and restores from the third.

        Returns the jobs that the survivor knew about.
        """
        self.wait_until_in_sync()
        survivor = self.dice.choice(list(self.locks.addresses))
        known = [uuid.uuid4().hex for _ in range(3)]
        assert all(map(self.runs, known))
        last_op = max(self._applied_ops().values())
        servers.until(
            lambda: self._applied_ops().get(survivor, 0) >= last_op,
            "the survivor's log",
        )
        if lags:
            self.locks.terminate(survivor)
        self.work()
        for member in self.locks.addresses.keys() - {survivor}:
            self.locks.kill(member)
            shutil.rmtree(self.locks.data(member))
        if not lags:
            self.locks.terminate(survivor)
        self.locks.restore(
            f"--old-data-dir={self.locks.data(survivor)}",
            f"--max-lease={max_lease}s",
            member=survivor,
        )
        self.locks.start()
        return known

    def runs(self, job: str) -> bool:
        """Starts a job that may run once in a year."""
        timeout = f"--connect-timeout={servers.TIMEOUT}s"
        command = ["--once-per=365d", job, "--", "echo", "ran"]
        result = self.locks.lockctl(timeout, "run", *command)
        assert result.returncode == 0, result.stderr
        return result.stdout == "ran\n"

    def roll_back(self, programs: Path, members: list[int]) -> None:
        """Runs an earlier version until it either refuses to run or is up, and then
        upgrades.
        """
        self.work()
        self.locks.kill(*members)
        self.locks.start(*members, program=str(programs / "lock-server"))
        servers.until(
            lambda: self.locks.ended() >= set(members) or self._is_in_sync(),
            "the earlier version to refuse or serve",
        )
        if not self.locks.ended():
            self.work()
        self.locks.kill(*members)
        self.locks.start(*members)

    def repair(self) -> None:
        """Starts all members. Any member that exits is given an empty directory."""
        for member in self.locks.addresses.keys() - self.locks.running.keys():
            self.locks.start(member)

        def is_repaired() -> bool:
            for member in self.locks.ended():
                print(self.locks.log(member).read_text().splitlines()[-1], flush=True)
                shutil.rmtree(self.locks.data(member))
                self.locks.start(member)
            return self._is_in_sync()

        servers.until(is_repaired, "the repair of the lock cluster")

    def next_token(self) -> int:
        timeout = f"--connect-timeout={servers.TIMEOUT}s"
        command = [uuid.uuid4().hex, "--", "printenv", "LOCK_TOKEN"]
        result = self.locks.lockctl(timeout, "run", *command)
        assert result.stdout, result.stderr
        return int(result.stdout)

    def wait_until_in_sync(self) -> None:
        servers.until(self._is_in_sync, "three members in sync")

    def _is_in_sync(self) -> bool:
        return "3 of 3 members in sync" in self.locks.lockctl("status").stdout

    def _applied_ops(self) -> dict[int, int]:
        status = json.loads(self.locks.lockctl("status", "--json").stdout)
        return {it["id"]: it.get("applied_op") or 0 for it in status["members"]}

    def _copy(self, *members: int) -> None:
        """Each copy captures a single point in time, like a volume snapshot."""
        for member in members:
            data, process = self.locks.data(member), self.locks.running[member]
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            shutil.copytree(data, data.with_suffix(".copy"))
            process.send_signal(signal.SIGCONT)

    def _put_back(self, *members: int) -> None:
        for data in map(self.locks.data, members):
            shutil.rmtree(data)
            data.with_suffix(".copy").rename(data)
