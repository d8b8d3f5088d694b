"""Holders behind a real HAProxy with the manual's configuration, while members fail.

Run it with `bench/run one-address`, which gives it network namespaces. The members have
the addresses of the manual. The clients are in a namespace that reaches only HAProxy.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

PAGE = Path(__file__).parents[2] / "docs/operate/addresses.md"
CLUSTER = "1=10.0.0.1:7101,2=10.0.0.2:7101,3=10.0.0.3:7101"
BALANCER = "10.1.0.1"
NETWORK = f"""
    mount -t tmpfs none /run; ip link set lo up; ip netns add clients
    for id in 1 2 3; do ip address add 10.0.0.$id/32 dev lo; done
    ip link add front type veth peer name back netns clients
    ip address add {BALANCER}/24 dev front; ip link set front up
    ip -n clients address add 10.1.0.2/24 dev back; ip -n clients link set back up
"""
# For each line that it reads, it prints how many of its locks are lost.
HOLDERS = """
import os, sys, plumeria
names = [f"held/{os.getpid()}/{number}" for number in range(int(sys.argv[1]))]
holds = [plumeria.Client(connect_timeout=60).lock(name).__enter__() for name in names]
for _ in sys.stdin:
    print(sum(not held.valid for held in holds), flush=True)
os._exit(0)
"""
# Prints the seconds of acquires of new locks, at each address in turn.
ACQUIRES = """
import json, sys, time, plumeria
clients = [plumeria.Client(address) for address in sys.argv[1:]]
times = [[] for _ in clients]
for number in range(2000):
    for client, own in zip(clients, times):
        began = time.perf_counter()
        with client.lock(f"new/{id(client)}/{number}"):
            own.append(time.perf_counter() - began)
        time.sleep(0.002)
print(json.dumps(times))
"""
HOLDER_PROCESSES = 4
# It outlasts the default lease, so a holder that stays with that member loses its lock.
HANG_S = 17
# For the health checks, and for one renewal of each client.
REST_S = 4


class Deployment:
    def __init__(
        self, programs: Path, library: Path, stack: contextlib.ExitStack
    ) -> None:
        self.programs, self.stack = programs, stack
        self.directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(dir=programs))
        )
        setup = [
            "setup",
            "locks",
            f"--cluster={CLUSTER}",
            f"--address={BALANCER}:7121",
            "--client=me",
        ]
        subprocess.run(
            [programs / "lock-server", *setup],
            cwd=self.directory,
            check=True,
            capture_output=True,
        )
        self.members = {member: self.start(member) for member in (1, 2, 3)}
        self.lockctl("init", "locks/bootstrap-code")
        # Released libraries do not know LOCK_CREDENTIALS.
        tls = self.directory / "locks/me/tls"
        files = {
            "LOCK_TLS_CERT": tls / "me.crt",
            "LOCK_TLS_KEY": tls / "me.key",
            "LOCK_TLS_CA": tls / "ca.crt",
        }
        variables = files | {
            "PYTHONPATH": library,
            "LOCK_ENDPOINTS": f"{BALANCER}:7121",
        }
        self.variables = os.environ | {
            name: str(value) for name, value in variables.items()
        }
        config = re.findall(r"```text\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
        # The members listen on the same port in this namespace.
        config = config.replace("bind :", f"bind {BALANCER}:")
        # Port 720N leads to the own port of member N, and 722N to its forwarding port.
        for member in self.members:
            for front, back in [(7200 + member, 7101), (7220 + member, 7121)]:
                config += f"listen to-{front}\n    bind {BALANCER}:{front}\n"
                config += f"    server one 10.0.0.{member}:{back}\n"
        (self.directory / "haproxy.cfg").write_text(config)
        self.spawn(
            ["haproxy", "-f", "haproxy.cfg"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def spawn(self, command: list[str], **options: Any) -> subprocess.Popen[str]:  # noqa: ANN401
        process = subprocess.Popen(command, cwd=self.directory, text=True, **options)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def start(self, member: int) -> subprocess.Popen[str]:
        own = self.directory / f"locks/member-{member}"
        (own / "own.toml").write_text(
            (own / "plumeria.toml").read_text().replace("/etc/plumeria", str(own))
        )
        flags = [f"--config={own}/own.toml", f"--data-dir={own}/data"]
        return self.spawn(
            [str(self.programs / "lock-server"), *flags], stderr=subprocess.DEVNULL
        )

    def lockctl(self, *words: str) -> str:
        command = [
            str(self.programs / "lockctl"),
            "--config=locks/operator/lockctl.toml",
            *words,
        ]
        return subprocess.run(
            command, cwd=self.directory, check=True, capture_output=True, text=True
        ).stdout

    def primary(self) -> int:
        return int(json.loads(self.lockctl("members", "wait", "--json"))["primary"])

    def client(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        command = [
            "ip",
            "netns",
            "exec",
            "clients",
            sys.executable,
            "-c",
            program,
            *arguments,
        ]
        pipes = {
            "stdin": subprocess.PIPE,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.DEVNULL,
        }
        return self.spawn(command, env=self.variables, **pipes)


def forwarded(member: int) -> int:
    """The number of connections that this member forwards."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://10.0.0.{member}:7111/metrics"
    ) as page:
        return int(re.findall(r'peer="forwarded"[^ ]* (\d+)', page.read().decode())[0])


def lost_locks(holders: list[subprocess.Popen[str]]) -> int:
    lost = 0
    for holder in holders:
        assert holder.stdin and holder.stdout
        print(file=holder.stdin, flush=True)
        lost += int(holder.stdout.readline())
    return lost


def measure_acquires(deployment: Deployment) -> None:
    primary = deployment.primary()
    ports = [7200 + primary, 7220 + primary, 7220 + primary % 3 + 1]
    output, _ = deployment.client(
        ACQUIRES, *(f"{BALANCER}:{port}" for port in ports)
    ).communicate()
    direct, *others = map(statistics.median, json.loads(output))
    print(f"median acquire at the primary's own port: {direct * 1e3:.2f} ms")
    for whose, median in zip(["the primary", "a backup"], others, strict=True):
        print(
            f"to the forwarding port of {whose}: {median / direct:.2f} times as long",
            flush=True,
        )


def measure_faults(deployment: Deployment, clients: int, rounds: int) -> int:
    holders = [
        deployment.client(HOLDERS, str(clients // HOLDER_PROCESSES))
        for _ in range(HOLDER_PROCESSES)
    ]
    lost = lost_locks(holders)
    for whom in ["the primary", "a member that forwards"]:
        for fault in ["kill", "hang"] * rounds:
            member = deployment.primary()
            if whom != "the primary":
                member = max(deployment.members, key=forwarded)
            share = forwarded(member)
            process = deployment.members[member]
            process.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
            time.sleep(REST_S if fault == "kill" else HANG_S)
            if fault == "kill":
                deployment.members[member] = deployment.start(member)
            else:
                process.send_signal(signal.SIGCONT)
            time.sleep(REST_S)
            lost = lost_locks(holders)
            print(
                f"{fault} of {whom} ({share} forwarded): {lost} lost so far",
                flush=True,
            )
    return lost


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/run one-address")
    parser.add_argument(
        "--programs",
        type=Path,
        required=True,
        help="directory with lock-server and lockctl",
    )
    parser.add_argument(
        "--library",
        type=Path,
        required=True,
        help="directory with the Python package plumeria",
    )
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument(
        "--rounds", type=int, default=5, help="number of each kind of fault"
    )
    arguments = parser.parse_args()
    subprocess.run(["sh", "-ec", NETWORK], check=True)
    with contextlib.ExitStack() as stack:
        deployment = Deployment(
            arguments.programs.resolve(), arguments.library.resolve(), stack
        )
        time.sleep(REST_S)
        measure_acquires(deployment)
        return min(measure_faults(deployment, arguments.clients, arguments.rounds), 1)


if __name__ == "__main__":
    sys.exit(main())
