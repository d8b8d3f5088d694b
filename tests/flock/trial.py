"""Runs one script under one lock program, and observes it.

Each trial needs its own process, which acts as the user's shell: it owns the terminal and adopts all orphans.
"""

import contextlib
import ctypes
import fcntl
import os
import signal
import subprocess
import tempfile
import termios
import time
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from launcher import until
from scripts import Script

PR_SET_CHILD_SUBREAPER = 36
TIMEOUT_S = 40
# How old a daemon must be for lockctl to recognize it when a signal arrives, plus a margin for a busy machine.
DAEMON_AGE_S = 1.5


@dataclass(frozen=True)
class Case:
    script: Script
    shell: str
    # "none", "terminal", or "redirected" for a terminal that is not the standard input.
    terminal: str
    # "success", "failure", "Ctrl-C", "SIGTERM to the process" or "SIGTERM to the group".
    ending: str

    def __str__(self) -> str:
        return f"{self.script.name} ({self.shell}, {self.terminal}, {self.ending})"


@dataclass(frozen=True)
class Observed:
    files: dict[str, str]
    signals: dict[str, str]
    survivors: set[str]
    # The status that the calling script saw, or None if it did not continue.
    status: int | None
    output: str = field(compare=False, repr=False)


def children(parent: int) -> dict[int, str]:
    """The running children, with their names."""
    found = {}
    for child in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
        with contextlib.suppress(OSError):
            name, rest = Path(f"/proc/{child}/stat").read_text().split("(", 1)[1].rsplit(") ", 1)
            state, threads = rest[0], int(rest.split()[17])
            if state != "Z" or threads > 1:
                found[int(child)] = name.split(":")[0]
    return found


def contents(directory: str) -> dict[str, str]:
    files = {it.name: it.read_bytes() if it.is_file() else b"folder" for it in Path(directory).iterdir()}
    return {name: it.decode() if len(it) < 200 else f"CRC {zlib.crc32(it)}" for name, it in files.items()}


class Trial:
    def __init__(self, case: Case, program: str, flags: str) -> None:
        self.case, self.program, self.flags, self.output = case, program, flags, b""
        self.screen, self.device = os.pipe() if case.terminal == "none" else os.openpty()
        os.set_blocking(self.screen, False)
        if case.terminal != "none":
            fcntl.ioctl(self.device, termios.TIOCSCTTY, 0)
            os.write(self.screen, b"yes\n")

    def lock(self, name: str) -> str:
        if self.program == "flock":
            return f"flock {name}"
        return f"lockctl run {self.flags} {Path.cwd().name}/{name} --"

    def wait(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            with contextlib.suppress(BlockingIOError):
                self.output += os.read(self.screen, 1 << 16)
            return condition()

        until(holds, what, 0.03, TIMEOUT_S)

    def become_job(self) -> None:
        os.setpgid(0, 0)
        if self.case.terminal != "none":
            signal.signal(signal.SIGTTOU, signal.SIG_IGN)
            os.tcsetpgrp(self.device, os.getpid())
        for number in (signal.SIGTTOU, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)

    def start(self) -> subprocess.Popen[bytes]:
        case = self.case
        Path("job").write_text(case.script.text + "\n")
        Path("input").write_text("inherited\n")
        shell = "bash" if case.script.is_bash else case.shell
        return subprocess.Popen(
            [case.shell, "-c", f"{self.lock('lock')} {shell} -e job 7< input; echo $? > status"],
            env={**os.environ, "ENDING": case.ending, "INNER": self.lock("inner")},
            stdin=self.device if case.terminal == "terminal" else subprocess.DEVNULL,
            stdout=self.device,
            stderr=self.device,
            preexec_fn=self.become_job,
        )

    def interrupt(self, caller: int) -> None:
        if self.case.script.must_wait:
            self.wait(lambda: b"waiting for" in self.output or "flock" in children(caller).values(), "the wait")
        else:
            self.wait(Path("step.ready").exists, "the step")
        if self.case.script.daemons:
            time.sleep(DAEMON_AGE_S)
        if self.case.ending == "Ctrl-C":
            os.write(self.screen, b"\x03")
        elif self.case.ending == "SIGTERM to the group":
            os.killpg(caller, signal.SIGTERM)
        else:
            [process] = children(caller)
            os.kill(process, signal.SIGTERM)

    def survivors(self) -> set[str]:
        # A process can leave a child behind between our reading the list and reading its state.
        while True:
            names = set(children(os.getpid()).values())
            try:
                if os.waitpid(-1, os.WNOHANG)[0] == 0:
                    return names
            except ChildProcessError:
                return set()

    def observe(self) -> Observed:
        script, ending = self.case.script, self.case.ending
        if script.must_wait:
            subprocess.Popen([*self.lock("lock").split(), "sh", "-c", "touch held; await free"])
            self.wait(Path("held").exists, "the other holder")
        caller = self.start()
        if ending in ("success", "failure"):
            Path("free").touch()
        else:
            self.interrupt(caller.pid)
        self.wait(lambda: caller.poll() is not None, "the end of the caller")
        Path("free").touch()
        if self.program == "flock":
            # flock does not wait for the rest of the script.
            if ending == "SIGTERM to the process" or script.has_own_group:
                Path("go").touch()
            lasting = {*script.daemons.split(), *script.leftovers.split()}
            self.wait(lambda: self.survivors() <= lasting, "the end of the script")
        else:
            self.wait(lambda: "lockctl" not in self.survivors(), "the end of lockctl")
            self.wait(lambda: "setsid" not in self.survivors(), "the start of a daemon")
        if script.report:
            subprocess.run(["sh", "-c", script.report], check=False)
        status = int(Path("status").read_text()) if Path("status").exists() else None
        return Observed(contents("out"), contents("signals"), self.survivors(), status, repr(self.output))

    def kill_survivors(self) -> None:
        while self.survivors():
            for process, name in children(os.getpid()).items():
                # After SIGKILL, PostgreSQL would leave its shared memory behind.
                os.kill(process, signal.SIGQUIT if name == "postgres" else signal.SIGKILL)
            time.sleep(0.02)


def run(case: Case, program: str, flags: str) -> Observed:
    """Only lockctl gets the flags."""
    os.setsid()
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        os.chmod(".", 0o777)
        os.mkdir("out")
        os.mkdir("signals")
        trial = Trial(case, program, flags)
        try:
            return trial.observe()
        except AssertionError as error:
            raise AssertionError(f"{program}: {error}; {trial.survivors()} run; {trial.output!r}") from None
        finally:
            trial.kill_survivors()
