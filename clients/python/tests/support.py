import json
import subprocess
import sys
import textwrap
import threading
import time
from concurrent.futures import Future

from samples import samples

import plumeria

# Longest wait for something that must happen, in seconds.
TIMEOUT = 60
# A timeout that must produce "in use", so it allows time for the cluster's first reply.
BRIEF = 2


def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.01)
    return result


def in_thread(function):
    future = Future()

    def run():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def lockctl(*arguments):
    done = subprocess.run(["lockctl", *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def force(name):
    """Takes a lock from its holder, as an operator would."""
    with plumeria.Client() as operator:
        token = operator.inspect(name).holders[0].token
    lockctl("force-release", "--now", f"--token={token}", name)


def is_free(client, name):
    state = client.inspect(name)
    return not state.holders and not state.waiters


def suspended(held):
    """Unlike `held.valid`, this does not count as a read by the application."""
    return "suspended" in repr(held)


def members(cluster):
    status = lockctl("--endpoints", ",".join(cluster.endpoints), "status", "--json")
    return json.loads(status)["members"]


class Script:
    def __init__(self, text, name, path):
        imports = "import os, sys, threading, time\nimport plumeria\n"
        path.write_text(f"{imports}NAME = {name!r}\n{textwrap.dedent(text)}")
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            [sys.executable, "-u", "-W", "ignore::DeprecationWarning", path],
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            text=True,
        )

    def line(self):
        line = self.process.stdout.readline()
        assert line, self.process.stderr.read()
        return line.strip()

    def go_on(self):
        self.process.stdin.write("\n")
        self.process.stdin.flush()

    def finish(self):
        """Checks that the script exits successfully. Returns its last lines."""
        self.process.stdin.close()
        output, errors = self.process.stdout.read(), self.process.stderr.read()
        assert (self.process.wait(TIMEOUT), errors) == (0, ""), errors
        return output.splitlines()

    def kill(self):
        self.process.kill()
        self.process.wait()


def examples(page):
    return samples(page, "python")


def example(page, marker):
    return next(block for block in examples(page) if marker in block)
