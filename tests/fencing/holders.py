"""Runs a recipe as a process that SIGSTOP pauses at a chosen line."""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
import uuid
from dataclasses import dataclass, replace
from pathlib import Path

from samples import find_samples
from servers import TIMEOUT, clean_environment, until

ROOT = Path(__file__).parents[2]
PAGES = ["guides/fencing.md", "guides/fencing-stores.md", "reference/fences.md"]
# Lease of a holder that a test pauses until another one has the lock, in seconds.
SHORT_LEASE = 3
# How long a holder must make no progress to count as blocked, in seconds.
BLOCKED = 1


def block(heading, language="python"):
    """The first sample under a heading in the fencing pages."""
    found = [find_samples(f"docs/{page}", language, heading) for page in PAGES]
    return next(samples[0] for samples in found if samples)


@dataclass(frozen=True)
class Recipe:
    """A script that withdraws 10, and prints "done" if the store confirms it."""

    text: str
    # Maps each pause's name to a fragment of the line before which the holder pauses.
    pauses: dict
    suffix = "py"
    stop = "os.kill(os.getpid(), signal.SIGSTOP)"
    mark = "print('holding', flush=True)"

    def changed(self, old, new):
        assert self.text.count(old) == 1, f"the recipe has no single {old!r}"
        return replace(self, text=self.text.replace(old, new))

    def source(self, pause, lease):
        text = insert(self.text, self.pauses["start"], self.mark)
        if pause:
            text = insert(text, self.pauses[pause], self.stop)
        return self.complete(text, lease)

    def complete(self, text, lease):
        text = text.replace("Client()", f"Client(lease={lease})")
        return f"import os, signal\n{text}"

    def command(self, path):
        return [sys.executable, "-u", path]


class ShellRecipe(Recipe):
    """A pause stops lockctl. The script waits for a file with lockctl's process id."""

    suffix = "sh"
    stop = "kill -STOP $LOCKCTL; until [ -e continue-$LOCKCTL ]; do sleep 0.1; done"
    mark = "echo holding"

    def complete(self, text, lease):
        run = f"lockctl run --lease={lease or 15}s accounts/7 --"
        return f"export LOCKCTL=$$; exec {run} sh -c {shlex.quote(text)}"

    def command(self, path):
        return ["sh", path]


def insert(text, before, statement):
    lines = text.splitlines(keepends=True)
    (at,) = [at for at, line in enumerate(lines) if before in line]
    indent = re.match(" *", lines[at])[0]
    return "".join([*lines[:at], f"{indent}{statement}\n", *lines[at:]])


class Holder:
    def __init__(self, recipe, pause, lease, directory, variables):
        path = directory / f"holder-{uuid.uuid4().hex}.{recipe.suffix}"
        path.write_text(recipe.source(pause, lease))
        self.log = path.with_suffix(".log")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                recipe.command(path),
                cwd=directory,
                env=clean_environment(**variables),
                stdout=log,
                stderr=log,
            )

    @property
    def output(self):
        return self.log.read_text()

    def is_paused(self):
        options = os.WSTOPPED | os.WNOHANG | os.WNOWAIT
        return not self.has_ended() and os.waitid(os.P_PID, self.process.pid, options)

    def has_ended(self):
        return self.process.poll() is not None

    def rests(self):
        try:
            return self.has_ended() or self.is_paused()
        except ChildProcessError:
            return True

    def wait_until_paused(self):
        until(self.rests, "the pause")
        assert not self.has_ended(), self.output

    def run_as_far_as_possible(self, can_block):
        """Waits until it has the lock and has either paused, exited or blocked in the
        store.
        """
        until(lambda: "holding" in self.output or self.has_ended(), "the lock")
        end = time.monotonic() + BLOCKED
        until(lambda: self.rests() or can_block and time.monotonic() > end, "progress")

    def finish(self):
        """Lets it run to completion. Returns whether its withdrawal was confirmed."""
        deadline = time.monotonic() + TIMEOUT
        while not self.has_ended():
            assert time.monotonic() < deadline, self.output
            self.process.send_signal(signal.SIGCONT)
            time.sleep(0.05)
        return "done" in self.output.splitlines()
