"""Three members with TLS at the manual's addresses, each in a network namespace.

This process and the balancers can reach all members. The client namespace can reach only the balancers, unless a test
opens a route. Host N has the address 10.0.0.N, and runs member N until that member is replaced.
"""

import contextlib
import json
import os
import select
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from launcher import TIMEOUT, spawn

MEMBERS = (1, 2, 3)
HOSTS = (1, 2, 3, 4, 5, 6)
FRONT = "10.1.0.1"
# No interface has this hardware address, so packets to it vanish without an error.
NOWHERE = "02:00:00:00:00:02"
AS_CLIENT = ["ip", "netns", "exec", "clients"]
VARIABLES = {"PATH": os.environ["PATH"], "LOCK_CONFIG": "/dev/null"}
NETWORK = f"""
    mount -t tmpfs none /run; ip link set lo up; echo 0 > /proc/sys/net/ipv4/ip_forward
    ip link add name switch address 02:00:00:00:00:01 up type bridge; ip address add 10.0.0.254/24 dev switch
    for id in {" ".join(map(str, HOSTS))}; do
        ip netns add member-$id; ip link add name port-$id master switch up type veth peer name eth0 netns member-$id
        ip -n member-$id address add 10.0.0.$id/24 dev eth0
        ip -n member-$id link set eth0 up; ip -n member-$id link set lo up
        ip -n member-$id route add 10.1.0.0/24 via 10.0.0.254
    done
    ip netns add clients; ip link add name front up type veth peer name eth0 netns clients
    ip address add {FRONT}/24 dev front; ip -n clients link set eth0 up
    for host in $(seq 2 31); do ip -n clients address add 10.1.0.$host/24 dev eth0; done
"""


class Deployment:
    def __init__(self, directory: Path, stack: contextlib.ExitStack, file_limit: int | None, has_spares: bool) -> None:
        self.directory, self.stack, self.file_limit = directory, stack, file_limit
        # Whether the members run with `forward-spares`.
        self.has_spares = has_spares
        self.hosts = {member: member for member in MEMBERS}
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        cluster = ",".join(f"{member}=10.0.0.{member}:7101" for member in MEMBERS)
        self.run("lock-server", "setup", "locks", f"--cluster={cluster}", f"--address={FRONT}:7121", "--client=me")
        self.members = {member: self.start_member(member) for member in MEMBERS}

    def run(self, *command: str) -> str:
        done = subprocess.run(
            command, cwd=self.directory, env=VARIABLES, capture_output=True, text=True, timeout=TIMEOUT
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def start(self, name: str, *command: str) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(spawn(list(command), self.directory / f"{name}.log", env=VARIABLES))
        self.stack.callback(process.kill)
        self.servers[name] = process
        return process

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def print_logs(self) -> None:
        for name, process in self.servers.items():
            print(f"-- {name}, exit status {process.poll()}\n{self.log(name)[-1500:]}")

    def start_member(self, member: int) -> subprocess.Popen[bytes]:
        own = self.directory / f"locks/member-{member}"
        name = f"member-{self.hosts[member]}"
        config = (own / "plumeria.toml").read_text().replace("/etc/plumeria", str(own))
        for other, host in self.hosts.items():
            config = config.replace(f"10.0.0.{other}:", f"10.0.0.{host}:")
        (own / f"{name}.toml").write_text(config)
        flags = [f"--config={own}/{name}.toml", f"--data-dir={own}/{name}", "--allow-volatile", "--log-mib=16"]
        # Earlier versions ignore the variable, but would reject the flag.
        spares = ["env", "LOCK_SERVER_FORWARD_SPARES=true"] if self.has_spares else []
        limit = ["prlimit", f"--nofile={self.file_limit}"] if self.file_limit else []
        return self.start(name, "ip", "netns", "exec", name, *spares, *limit, "lock-server", *flags)

    def replace(self, member: int) -> None:
        """Moves a member to an unused host, and waits until it is in sync. It does not stop the old process."""
        old, new = self.hosts[member], max(self.hosts.values()) + 1
        self.operate("members", "replace", str(member), f"10.0.0.{new}:7101")
        self.hosts[member] = new
        operator = self.directory / "locks/operator/lockctl.toml"
        operator.write_text(operator.read_text().replace(f"10.0.0.{old}:", f"10.0.0.{new}:"))
        self.members[member] = self.start_member(member)
        self.primary()

    def operate(self, *words: str) -> str:
        return self.run("lockctl", "--config=locks/operator/lockctl.toml", *words)

    def primary(self) -> int:
        """Waits until all members are in sync."""
        return int(json.loads(self.operate("members", "wait", "--json"))["primary"])

    def set_cut(self, host: int, is_cut: bool) -> None:
        """Drops packets between this host and the other members' hosts."""
        for other in set(HOSTS) - {host}:
            for sender, receiver in [(host, other), (other, host)]:
                entry = [f"10.0.0.{receiver}", "dev", "eth0", "lladdr", NOWHERE]
                self.run("ip", "-n", f"member-{sender}", "neighbour", "replace" if is_cut else "delete", *entry)

    def variables(self, port: int) -> dict[str, str]:
        """The environment for a client that connects to the balancer on this port."""
        line = (self.directory / "locks/me/credentials").read_text()
        return VARIABLES | {"LOCK_CREDENTIALS": line, "LOCK_ENDPOINTS": f"{FRONT}:{port}"}

    def client_connections(self, port: int | None = None) -> int:
        """The number of open connections from the client namespace, to this port or to any port."""
        selection = [f"dport = :{port}"] if port else []
        return len(self.run(*AS_CLIENT, "ss", "-Htn", "state", "established", *selection).splitlines())

    def client(self, name: str, variables: dict[str, str], *command: str) -> subprocess.Popen[str]:
        with (self.directory / f"{name}.log").open("w") as log:
            pipe = subprocess.PIPE
            process = subprocess.Popen(
                [*AS_CLIENT, *command], env=variables, stdin=pipe, stdout=pipe, stderr=log, text=True
            )
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process


def need_programs(*names: str) -> None:
    for name in names:
        if not shutil.which(name):
            pytest.skip(f"no {name}")


def ask(client: subprocess.Popen[str], line: str = "", seconds: float = TIMEOUT) -> str:
    """Returns the client's reply to a line, or "" if it has exited or does not reply in time."""
    assert client.stdin and client.stdout
    with contextlib.suppress(BrokenPipeError):
        os.write(client.stdin.fileno(), f"{line}\n".encode())
    return str(client.stdout.readline()) if select.select([client.stdout], [], [], seconds)[0] else ""


@contextlib.contextmanager
def deploy(file_limit: int | None = None, has_spares: bool = False) -> Iterator[Deployment]:
    """The members wait for `lockctl init`. Their data is in memory, so a busy disk cannot make a lease expire."""
    with tempfile.TemporaryDirectory(dir="/run") as directory, contextlib.ExitStack() as stack:
        deployment = Deployment(Path(directory), stack, file_limit, has_spares)
        try:
            yield deployment
        except BaseException:
            deployment.print_logs()
            raise
