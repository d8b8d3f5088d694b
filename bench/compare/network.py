"""Hosts in network namespaces, with a router that can disrupt their traffic.

This process is the router. Packets are dropped here, because a sender's kernel would
notice if it dropped its own packets.
"""

import math
import os
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from clusters import Command, guarded

# The router's address, at which load balancers and tunnels listen.
FRONT = "10.1.0.1"
# An in-memory directory that only this run can see.
PRIVATE = Path("/run")
# The size of a welcome message. A TLS alert is shorter, and a member's TLS hello is
# longer.
WELCOME_BYTES = 41
# An `ss` filter for the connections to members and load balancers.
TO_CLUSTER = "( dport = :7101 or dport = :7121 )"


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


def become_router() -> None:
    """Moves this process into new namespaces. Call it before starting any thread."""
    os.unshare(os.CLONE_NEWNS | os.CLONE_NEWNET)
    shell(f"""
        mount --make-rprivate /; mount -t tmpfs none {PRIVATE}; ip link set lo up
        ip address add {FRONT}/32 dev lo; echo 1 > /proc/sys/net/ipv4/ip_forward
    """)


@contextmanager
def partitioned(prefix: str, seconds: float) -> Iterator[None]:
    """Cuts off these addresses for some time. The context lasts at least that long."""
    rules = [f"{side} {prefix} blackhole" for side in ("from", "to")]
    shell("; ".join(f"ip rule add {rule}" for rule in rules))
    repair = "; ".join(f"ip rule delete {rule}" for rule in rules)
    timer = threading.Timer(seconds, shell, [repair])
    timer.start()
    yield
    timer.join()


class Host:
    """A namespace with the addresses SUBNET.1 to SUBNET.3, and a link to the router."""

    def __init__(self, name: str, subnet: str) -> None:
        self.name, self.subnet = name, subnet
        shell(f"""
            ip netns add {name}
            ip link add name {name} up type veth peer name eth0 netns {name}
            ip address add {subnet}.254/24 dev {name}
            for n in 1 2 3; do ip -n {name} address add {subnet}.$n/24 dev eth0; done
            ip -n {name} link set lo up; ip -n {name} link set eth0 up
            ip -n {name} route add default via {subnet}.254
        """)

    def command(self, *words: str | Path) -> Command:
        return ["nsenter", f"--net={PRIVATE}/netns/{self.name}", *words]

    def output(self, *words: str) -> str:
        return subprocess.check_output(self.command(*words), text=True)

    def dials(self) -> int:
        """The number of TCP connections that this host has tried to open."""
        lines = self.output("cat", "/proc/net/snmp").splitlines()
        names, values = (line.split() for line in lines if line.startswith("Tcp:"))
        return int(values[names.index("ActiveOpens")])

    def drop_connections(self, but_to: str) -> None:
        """Drops the packets of its current connections, as a firewall would."""
        for line in self.output("ss", "-tnH", TO_CLUSTER).splitlines():
            own, peer = line.split()[3:5]
            # Java's addresses look like [::ffff:10.0.0.1]:7101.
            if not peer.replace("]", "").endswith(but_to):
                port = own.rsplit(":", 1)[1]
                shell(f"""
                    ip rule add from {self.subnet}.0/24 sport {port} blackhole
                    ip rule add to {self.subnet}.0/24 dport {port} blackhole
                """)

    def lose_packets(self, share: float) -> None:
        """Drops this fraction of the packets on their way to this host."""
        # Not every kernel has netem. Instead, this classic BPF program draws a random
        # number and, if it is below the threshold, selects a zero-length queue.
        threshold = round(share * 2**32)
        program = f"4,32 0 0 4294963256,37 1 0 {threshold},6 0 0 4294967295,6 0 0 0"
        device = f"dev {self.name}"
        shell(f"""
            tc qdisc add {device} root handle 1: htb
            tc class add {device} parent 1: classid 1:1 htb rate 1gbit quantum 1500
            tc qdisc add {device} parent 1:1 pfifo limit 0
            tc filter add {device} parent 1: bpf bytecode '{program}' flowid 1:1
        """)

    def limit_rate(self, kbit_per_s: int) -> None:
        bucket = f"rate {kbit_per_s}kbit burst 1600 latency 10s"
        shell(f"tc qdisc add dev {self.name} root tbf {bucket}")
        shell(f"tc -n {self.name} qdisc add dev eth0 root tbf {bucket}")


class Handshakes:
    """Counts a host's connections on which a member has answered the hello."""

    def __init__(self, stack: ExitStack, host: Host) -> None:
        self.host, self.closed = host, PRIVATE / f"{host.name}.closed"
        # With --events, `ss` prints each socket when it is destroyed.
        command = host.command("stdbuf", "-oL", "ss", "--events", "-tinHO", TO_CLUSTER)
        with self.closed.open("w") as log:
            self.watcher = stack.enter_context(
                subprocess.Popen(guarded(command), stdout=log)
            )
        stack.callback(self.watcher.kill)

    def count(self) -> float:
        """NaN if `ss` has missed closed sockets, which makes it exit."""
        sockets = self.closed.read_text() + self.host.output("ss", "-tinHO", TO_CLUSTER)
        if self.watcher.poll() is not None:
            return math.nan
        received = re.findall(r"bytes_received:(\d+)", sockets)
        return sum(int(size) >= WELCOME_BYTES for size in received)
