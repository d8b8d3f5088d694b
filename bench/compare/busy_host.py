"""Simulates a busy host by pausing processes or limiting their CPU time."""

import ctypes
import os
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

CPU_CGROUPS = Path("/sys/fs/cgroup/cpu")
# The CPU quota period that Docker and Kubernetes use.
PERIOD_US = 100_000
# Limits imposed by the kernel.
QUOTA_MIN_US = 1000
PERIOD_MAX_US = 1_000_000
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
# Lets waitpid wait for a thread.
WAIT_ALL = 0x40000000

Process = subprocess.Popen[bytes]


class Pauses:
    """Pauses each process repeatedly and independently, until the context exits.

    The gap between pauses is 0.5 to 1.5 times as long as a pause. The schedule depends
    only on the seed and on the process's index.
    """

    def __init__(self, processes: Sequence[Process], pause_s: float, seed: int) -> None:
        self.pause_s = pause_s
        self.ends = {process: threading.Event() for process in processes}
        self.threads = {
            process: threading.Thread(target=self.repeat, args=(process, f"{seed}/{i}"))
            for i, process in enumerate(processes)
        }

    def __enter__(self) -> Pauses:
        for thread in self.threads.values():
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.threads:
            self.end(process)

    def end(self, process: Process) -> None:
        """Stops pausing one process, and leaves it running."""
        self.ends[process].set()
        self.threads[process].join()

    def repeat(self, process: Process, seed: str) -> None:
        schedule, end = random.Random(seed), self.ends[process]
        # Absolute times keep a late wake-up from shifting the rest of the schedule.
        stop_at = time.monotonic() + schedule.uniform(0, 2) * self.pause_s
        while not end.wait(stop_at - time.monotonic()):
            process.send_signal(signal.SIGSTOP)
            end.wait(stop_at + self.pause_s - time.monotonic())
            process.send_signal(signal.SIGCONT)
            stop_at += self.pause_s + schedule.uniform(0.5, 1.5) * self.pause_s


@contextmanager
def stopped_thread(process: Process, name: str) -> Iterator[None]:
    """Stops the thread with this name, while the rest of the process keeps running."""
    tasks = Path(f"/proc/{process.pid}/task").iterdir()
    (thread,) = (
        int(it.name) for it in tasks if (it / "comm").read_text() == f"{name}\n"
    )

    def ptrace(request: int) -> None:
        if ctypes.CDLL(None, use_errno=True).ptrace(request, thread, None, None):
            raise OSError(ctypes.get_errno(), f"cannot trace the thread '{name}'")

    ptrace(PTRACE_SEIZE)
    ptrace(PTRACE_INTERRUPT)
    os.waitpid(thread, WAIT_ALL)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH)


def own_cpu_cgroup() -> Path | None:
    """This process's cgroup, if the CPU controller uses cgroup v1."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if "cpu" in controllers.split(","):
            return CPU_CGROUPS / path.lstrip("/")
    return None


def can_set_quotas() -> bool:
    cgroup = own_cpu_cgroup()
    return cgroup is not None and os.access(cgroup, os.W_OK)


@contextmanager
def cpu_quota(
    processes: Sequence[Process | subprocess.Popen[str]], share: float
) -> Iterator[None]:
    """Limits each process to this share of a core, in a child cgroup of its own."""
    # A share below 1 % needs a longer period.
    quota_us = max(QUOTA_MIN_US, round(share * PERIOD_US))
    period_us = round(quota_us / share)
    if period_us > PERIOD_MAX_US:
        raise RuntimeError(f"a quota of {share:.3%} is too small; use more holders")
    with ExitStack() as stack:
        for process in processes:
            group = Path(tempfile.mkdtemp(prefix="bench-", dir=own_cpu_cgroup()))
            stack.callback(remove_cgroup, group)
            (group / "cpu.cfs_period_us").write_text(str(period_us))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))
            (group / "cgroup.procs").write_text(str(process.pid))
        yield


def remove_cgroup(group: Path) -> None:
    (group / "cpu.cfs_quota_us").write_text("-1")
    # A thread that is exiting cannot move, and keeps the cgroup busy for a moment.
    while pids := (group / "cgroup.procs").read_text().split():
        with suppress(ProcessLookupError):
            (group.parent / "cgroup.procs").write_text(pids[0])
    group.rmdir()
