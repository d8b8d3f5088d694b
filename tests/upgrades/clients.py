"""Clients of two versions, which check that the cluster keeps their locks and marks."""

import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from launcher import TIMEOUT, until
from members import Cluster, Version

# lockctl exit statuses.
UNAVAILABLE, IN_USE, LOST = 69, 75, 76


class Holder:
    """Runs `lockctl run` until `release`."""

    def __init__(self, cluster: Cluster, version: Version, name: str, flags: tuple[str, ...], lease: str) -> None:
        self.name, self.flags = name, flags
        command = [version.lockctl, f"--connect-timeout={TIMEOUT}s", "run", f"--lease={lease}"]
        command += [f"--wait={TIMEOUT}s", *flags, name, "--", "sh", "-c", "echo $LOCK_TOKEN; cat"]
        self.process = subprocess.Popen(
            command, cwd=cluster.directory, env=cluster.variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self.process.stdout
        line = self.process.stdout.readline()
        assert line, f"{name} was not granted"
        self.token = int(line)

    def release(self) -> None:
        self.process.communicate(timeout=TIMEOUT)
        assert self.process.returncode == 0, f"the holder of {self.name} ended with {self.process.returncode}"


class Load:
    """One client of each version acquires the same lock repeatedly, and writes its token at the start and end of each
    acquisition.
    """

    def __init__(self, cluster: Cluster, versions: tuple[Version, Version]) -> None:
        self.cluster = cluster
        self.uses = dict.fromkeys(versions, 0)
        self.is_stopped = threading.Event()
        self.threads = ThreadPoolExecutor()
        self.workers = [self.threads.submit(self._work, version) for version in versions]

    def _work(self, version: Version) -> None:
        use = "echo $LOCK_TOKEN >> tokens; sleep 0.05; echo $LOCK_TOKEN >> tokens"
        while not self.is_stopped.is_set():
            result = self.cluster.lockctl(
                "run", "--lease=5s", "--wait=10s", "busy", "--", "sh", "-c", use, version=version
            )
            assert result.returncode in (0, UNAVAILABLE, IN_USE, LOST), result
            self.uses[version] += result.returncode == 0

    def check(self) -> None:
        before = dict(self.uses)

        def all_were_granted() -> bool:
            for worker in self.workers:
                if worker.done():
                    worker.result()
            # The first acquisition may have begun before this check.
            return all(self.uses[version] >= count + 2 for version, count in before.items())

        until(all_were_granted, "grants to the clients of both versions")
        tokens = [int(line) for line in (self.cluster.directory / "tokens").read_text().split("\n")[:-1]]
        assert tokens == sorted(tokens), f"two uses overlap, or a token fell: {tokens}"
        assert all(a < b for a, b in zip(tokens, tokens[2:], strict=False)), f"two uses share a token: {tokens}"

    def stop(self) -> None:
        self.is_stopped.set()
        self.threads.shutdown()


class Holdings:
    """The locks, permits, marks and reservations that the cluster must never forget."""

    def __init__(self, cluster: Cluster, lease: str = "5m") -> None:
        """The default lease outlasts each outage."""
        self.cluster, self.lease = cluster, lease
        self.holders: list[Holder] = []
        self.jobs: set[str] = set()
        # The tokens of the locks that no process of this test holds.
        self.unattended: dict[str, list[int]] = {}

    def hold(self, version: Version, name: str, *flags: str) -> None:
        self.holders.append(Holder(self.cluster, version, name, flags, self.lease))

    def use_features(self, version: Version, prefix: str) -> None:
        """Uses each feature below level 7 that leaves something in the replicated state."""
        assert self.cluster.ask("run", "--once-per=24h", f"{prefix}/job", "--", "echo", version=version) == "\n"
        self.jobs.add(f"{prefix}/job")
        self.hold(version, f"{prefix}/permit", "--limit=1")
        self.hold(version, f"{prefix}/leader", "--value=here")
        self.hold(version, f"{prefix}/lock")

    def reserve(self, version: Version, name: str) -> None:
        reservation = json.loads(self.cluster.ask("reserve", name, "--as=ann", "--forever", "--json", version=version))
        self.unattended[name] = [reservation["token"]]

    def tokens(self) -> dict[str, list[int]]:
        rows = [row for listing in ("locks", "semaphores") for row in json.loads(self.cluster.ask(listing, "--json"))]
        return {row["name"]: [it["token"] for it in row["holders"]] for row in rows}

    def check(self) -> None:
        tokens = self.tokens()
        for name, held in (self.unattended | {holder.name: [holder.token] for holder in self.holders}).items():
            assert tokens.get(name) == held, f"the cluster forgot {name}: it has {tokens}"
        for holder in self.holders:
            assert holder.process.poll() is None, f"the holder of {holder.name} has ended"
        marks = {row["name"] for row in json.loads(self.cluster.ask("marks", "--json"))}
        assert self.jobs <= marks, f"the cluster forgot the marks of {self.jobs - marks}"

    def hand_over(self) -> None:
        """Another client gets each lock only after its release, and with a greater token."""
        for holder in self.holders:
            use = [*holder.flags, holder.name, "--", "printenv", "LOCK_TOKEN"]
            assert self.cluster.lockctl("run", "--try", *use).stdout == "", f"{holder.name} has two holders"
            holder.release()
            assert int(self.cluster.ask("run", *use)) > holder.token

    def kill(self) -> None:
        for holder in self.holders:
            holder.process.kill()
            holder.process.wait()
