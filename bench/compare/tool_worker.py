"""The worker for the interfaces without a library. See feature_workers.py.

tool_worker.py http|lockctl|etcdctl PROGRAM ENDPOINTS
"""

import ctypes
import http.client
import json
import os
import re
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from clusters import http_service, spawn

PERMITS = 10_000
WAIT_FOR_INPUT = ("sh", "-c", "echo; exec cat")
# The service closes idle connections, so we replace one that is idle this long.
IDLE_MAX_S = 2
# The parent process has set these, including the TLS variables.
VARIABLES = dict(os.environ)
PR_SET_CHILD_SUBREAPER = 36


def print_values(lines: Iterable[str], pattern: str) -> None:
    """Prints the values from an event stream, in the background."""

    def follow() -> None:
        for line in lines:
            if found := re.search(pattern, line):
                sys.stdout.write(f"{found[1]}\n")

    threading.Thread(target=follow, daemon=True).start()


class Http:
    """One session on one connection, to a dedicated service."""

    def __init__(self, address: str) -> None:
        self.address, self.session = address, ""
        self.connection = http.client.HTTPConnection(address)
        self.used_at = time.monotonic()
        self.session = self.ask("POST", "session?lease_ms=3600000", 201)["session"]

    def ask(self, method: str, path: str, status: int = 200, **body: str) -> Any:
        headers = {"Lock-Session": self.session, "Content-Type": "application/json"}
        data = json.dumps(body).encode() if body else None
        if time.monotonic() - self.used_at > IDLE_MAX_S:
            self.connection.close()
        self.used_at = time.monotonic()
        self.connection.request(method, f"/v1/{path}", data, headers)
        response = self.connection.getresponse()
        answer = json.load(response)
        assert response.status == status, f"{method} {path}: {response.status} {answer}"
        return answer

    def use(self, path: str, options: str) -> None:
        self.ask("POST", f"{path}&{options}")
        self.ask("DELETE", path)

    def run(self, step: str, name: str, size: int) -> None:
        lock, job = f"locks?name={name}", f"once?name={name}"
        match step:
            case "lock" | "again":
                self.use(lock, "wait=30s")
            case "shared":
                self.use(lock, "wait=30s&mode=shared")
            case "try":
                self.ask("POST", lock)
                self.ask("DELETE", lock)
            case "busy":
                self.ask("POST", lock, 409)
            case "permit":
                self.use(f"semaphores?name={name}", f"wait=30s&limit={PERMITS}")
            case "set":
                names = "&".join(f"name={name}/{index}" for index in range(size))
                self.use(f"locks?{names}", "wait=30s")
            case "lead":
                self.use(lock, "wait=30s&value=address")
            case "once":
                self.ask("POST", f"{job}&period=1d")
                self.ask("PUT", job)
                self.ask("DELETE", lock)
            case "skip":
                self.ask("POST", f"{job}&period=1d", 409)
            case "reserve":
                held = self.ask("POST", f"reservations?name={name}&holder=a&for=1m")
                self.ask("DELETE", f"reservations?id={held['id']}")
            case "transfer":
                self.ask("POST", f"{lock}&wait=30s")
                ticket = self.ask("POST", f"transfer?name={name}&within=1m")["ticket"]
                self.ask("POST", "claim", ticket=ticket)
                self.ask("DELETE", lock)
            case "inspect":
                assert len(self.ask("GET", lock)["locks"][0]["holders"]) == 1
            case "list":
                first = f"locks?prefix={name}/&limit=1000"
                locks = (page := self.ask("GET", first))["locks"]
                while page["more"]:
                    page = self.ask("GET", f"{first}&after={locks[-1]['name']}")
                    locks += page["locks"]
                assert len(locks) == size, "the listing is incomplete"
            case "connect":
                other = Http(self.address)
                other.ask("DELETE", "session")
                other.connection.close()
            case "hold":
                self.ask("POST", lock)
            case "hold-shared":
                self.ask("POST", f"{lock}&mode=shared")
            case "watch":
                for index in range(size):
                    stream = http.client.HTTPConnection(self.address)
                    stream.request("GET", f"/v1/events?name={name}/{index}")
                    lines = map(bytes.decode, stream.getresponse())
                    assert any(line.startswith("data:") for line in lines), "no state"
                    print_values(lines, r'"value":"(\d+)"')
            case _:
                raise ValueError(f"there is no step {step}")


class Tool:
    """Starts lockctl or etcdctl for each step."""

    def __init__(self, stack: ExitStack, command: list[str]) -> None:
        self.stack, self.command = stack, command
        # A watchdog that outlives lockctl becomes our child, so its CPU time counts.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)

    def call(self, arguments: str, status: int = 0) -> str:
        command = [*self.command, *arguments.split()]
        ended = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True
        )
        assert ended.returncode == status, f"status {ended.returncode}: {ended.stderr}"
        return ended.stdout

    def start(self, *arguments: str) -> Iterable[str]:
        """Waits for the command's first line, and returns the remaining lines."""
        output = spawn(self.stack, [*self.command, *arguments], VARIABLES).stdout
        assert output and output.readline(), "the command has exited"
        return output


class Etcdctl(Tool):
    def run(self, step: str, name: str, size: int) -> None:
        self.call(f"lock {name} -- true")


class Lockctl(Tool):
    def run(self, step: str, name: str, size: int) -> None:
        names = [f"{name}/{index}" for index in range(size)]
        flags = {
            "lock": "",
            "again": "",
            "cpu": "",
            "shared": "--shared",
            "try": "--try",
            "permit": f"--limit={PERMITS}",
            "lead": "--value=address",
        }
        match step:
            case _ if step in flags:
                self.call(f"run {flags[step]} {name} -- true")
            case "busy":
                self.call(f"run --try {name} -- true", 75)
            case "set":
                self.call(f"run --all {' '.join(names)} -- true")
            case "any":
                self.call(f"run --any {' --any '.join(names)} -- true")
            case "once" | "skip":
                output = self.call(f"run --once-per=1d {name} -- echo ran")
                assert (output == "ran\n") == (step == "once"), "wrong outcome"
            case "reserve":
                self.call(f"reserve --as=a --for=1m {name}")
                self.call(f"unreserve --as=a {name}")
            case "transfer":
                with tempfile.TemporaryDirectory() as directory:
                    ticket = f"{directory}/ticket"
                    self.call(f"run --transfer={ticket} --within=1m {name} -- true")
                    self.call(f"run --claim={ticket} {name} -- true")
            case "inspect":
                holders = json.loads(self.call(f"inspect --json {name}"))["holders"]
                assert len(holders) == 1, "the holder is missing"
            case "list":
                listed = self.call(f"locks {name}/").count(f"{name}/")
                assert listed == size, "the listing is incomplete"
            case "hold" | "hold-shared":
                mode = flags["shared" if step == "hold-shared" else "lock"].split()
                self.start("run", *mode, name, "--", *WAIT_FOR_INPUT)
            case "start-job":
                self.start("run", "--once-per=1d", name, "--", *WAIT_FOR_INPUT)
            case "why":
                assert "no clients" not in self.call(f"why --prefix=bench/ {name}")
            case "watch":
                print_values(self.start("watch", "--exact", names[0]), r"'(\d+)' of")
            case _:
                raise ValueError(f"there is no step {step}")


def children_cpu_ns() -> int:
    """Waits for all children, and returns their CPU time so far."""
    with suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return round((usage.ru_utime + usage.ru_stime) * 1e9)


def serve(steps: Http | Etcdctl | Lockctl) -> None:
    for step, pattern, size, ms in map(str.split, sys.stdin):
        clock = children_cpu_ns if step == "cpu" else time.monotonic_ns
        began, end, count = clock(), time.monotonic() + int(ms) / 1000, 0
        while count == 0 or time.monotonic() < end:
            steps.run(step, pattern.replace("*", str(count)), int(size))
            count += 1
        print((clock() - began) // count)


def main() -> None:
    interface, program, endpoints = sys.argv[1:]
    command = [program, f"--endpoints={endpoints}"]
    with ExitStack() as stack:
        if interface == "http":
            service = http_service(Path(program), endpoints, VARIABLES)
            serve(Http(stack.enter_context(service)))
        elif interface == "lockctl":
            serve(Lockctl(stack, [*command, "--config=/dev/null"]))
        else:
            serve(Etcdctl(stack, command))


if __name__ == "__main__":
    main()
