"""Processes that hold locks with the default lease: one for each library, and jobs under `lockctl run`."""

import os
import resource
import shutil
import subprocess
from pathlib import Path

import builds
from deployment import Deployment, ask

# The binary built from holders.go, which runs many clients.
GO_HOLDERS = builds.PROGRAMS / "holders"
# These libraries each run a single client, using their conformance driver.
DRIVEN = [language for language in builds.LANGUAGES if language != "go"]
GO_CLIENTS = 12
# Two per client, plus what the process itself needs.
GO_FILE_LIMIT = 2 * GO_CLIENTS + 6
# A single-client process has room for this many connections, which is just enough to reach every member.
CONNECTIONS_IN_LIMIT = 3
LEASE_MS = 15000
# Java starts slowly on a busy machine.
CONNECT_TIMEOUT = "connect_timeout_ms=60000"


def build(checkout: Path) -> None:
    """Builds the holders from the libraries of this checkout, and the native modules of this run."""
    variables = os.environ | {"LOCK_BIN": str(builds.PROGRAMS)}
    subprocess.run([checkout / "tests/scripts/build-drivers", builds.DRIVERS], env=variables, check=True)
    if shutil.which("go"):
        source = Path(__file__).with_name("holders.go")
        subprocess.run(["go", "build", "-o", GO_HOLDERS, source], cwd=checkout / "clients/go", check=True)
    if (java := builds.DRIVERS / "java").exists():
        # Real applications load their classes from an archive. From a directory, loading each class would need a free
        # file descriptor.
        classes = f"{java}-files"
        archive = shutil.make_archive(classes, "zip", classes)
        # Java names a file in /tmp after its process ID, which is not unique across the workers' namespaces.
        java.write_text(java.read_text().replace(f"-cp {classes}", f"-XX:-UsePerfData -cp {archive}"))


class Holders:
    def __init__(self, deployment: Deployment, endpoints: str, has_few_files: bool) -> None:
        self.deployment, self.has_few_files = deployment, has_few_files
        self.variables = deployment.variables(0) | {"LOCK_ENDPOINTS": endpoints}
        # The single-client processes, by library.
        self.single: dict[str, list[subprocess.Popen[str]]] = {library: [] for library in [*DRIVEN, "lockctl"]}

    @staticmethod
    def count(jobs: int) -> int:
        return len(DRIVEN) + GO_CLIENTS + jobs

    def start_jobs(self, count: int) -> None:
        for number in range(count):
            self.start("lockctl", f"job-{number}")

    def start_libraries(self) -> None:
        for library in DRIVEN:
            self.start(library, library)
        # The Go clients start last, because their spare connections could otherwise crowd out the other holders.
        limit = ["prlimit", f"--nofile={GO_FILE_LIMIT}"] if self.has_few_files else []
        self.go = self.deployment.client("go", self.variables, *limit, str(GO_HOLDERS), "go", str(GO_CLIENTS))
        assert ask(self.go).startswith("0 "), f"Go has failed before the fault: {self.deployment.log('go')}"

    def start(self, library: str, lock: str) -> None:
        if library == "lockctl":
            process = self.deployment.client(lock, self.variables, "lockctl", "run", lock, "--", "cat")
        else:
            driver = str(builds.DRIVERS / library)
            process = self.deployment.client(lock, self.variables, driver, "-", lock, str(LEASE_MS), CONNECT_TIMEOUT)
            assert " granted " in (answer := ask(process, f"acquire 1 {lock} exclusive -1")), f"{lock}: {answer}"
        assert holds(library, process), f"{lock} has failed before the fault: {self.deployment.log(lock)}"
        if self.has_few_files:
            limit_files(process.pid)
        self.single[library].append(process)

    def losses(self) -> dict[str, tuple[int, int]]:
        """For each library, the number of lost locks or stopped jobs, and the number of its holders."""
        losses = {
            library: (sum(not holds(library, it) for it in processes), len(processes))
            for library, processes in self.single.items()
        }
        answer = ask(self.go).split()
        return {"go": (int(answer[0]) if answer else GO_CLIENTS, GO_CLIENTS)} | losses

    def libraries_out_of_files(self) -> list[str]:
        """The libraries whose application could not open a file now."""
        processes = {"go": [self.go]} | self.single
        return [library for library, own in processes.items() if any(is_out_of_files(it.pid) for it in own)]

    def can_start_job(self, endpoints: str) -> bool:
        command = ["lockctl", "run", "--connect-timeout=10s", "new", "--", "echo", "started"]
        job = self.deployment.client("new", self.variables | {"LOCK_ENDPOINTS": endpoints}, *command)
        return ask(job) == "started\n"

    def print_logs(self) -> None:
        for log in sorted(self.deployment.directory.glob("*.log")):
            if log.stem not in self.deployment.servers:
                print(f"-- {log.stem}\n{log.read_text()[-1000:]}")


def holds(library: str, process: subprocess.Popen[str]) -> bool:
    if library == "lockctl":
        return ask(process) == "\n"
    answer = ask(process, "valid 1")
    return answer.startswith("1 valid ") and int(answer.split()[2]) > 0


def descriptors(pid: int) -> list[int]:
    return [int(it) for it in os.listdir(f"/proc/{pid}/fd")]


def limit_files(pid: int) -> None:
    """The process has one connection so far, because it has only just acquired its lock."""
    limit = len(descriptors(pid)) - 1 + CONNECTIONS_IN_LIMIT
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (limit, limit))


def is_out_of_files(pid: int) -> bool:
    limit, _ = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    return sum(number < limit for number in descriptors(pid)) == limit
