"""Clusters behind delayed links and with slow flushes, for `bench/run network`.

Not every kernel has netem, so a process delays the packets instead. It reads the
packets addressed to a link from a TUN device, swaps their source and destination, and
writes them back. To the servers, which listen on all addresses in the network
namespace, the packets then appear to come from that link, so the responses take the
same path.
"""

import fcntl
import heapq
import multiprocessing
import os
import select
import socket
import statistics
import struct
import subprocess
import sys
import time
from collections.abc import MutableSequence
from contextlib import ExitStack, suppress
from pathlib import Path

from clusters import Command, Etcd, Plumeria, PostgreSQL, Valkey, ZooKeeper, guarded

LOOPBACK, ANY, OWN = "127.0.0.1", "0.0.0.0", "10.9.0.1"
# The address at which each kind of link reaches a server.
CLIENT, MEMBER, DATABASE = LINKS = ("10.9.0.2", "10.9.0.3", "10.9.0.4")
# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
MTU = 65_000
FLUSHES = "fsync,fdatasync,msync"


def mirror(device: int, round_trips_s: MutableSequence[float]) -> None:
    """Runs forever. Swapping the addresses leaves all checksums valid."""
    os.nice(-20)
    links = {socket.inet_aton(address): at for at, address in enumerate(LINKS)}
    due: list[tuple[float, bytes]] = []
    while True:
        wait_s = max(0, due[0][0] - time.monotonic()) if due else None
        if select.select([device], [], [], wait_s)[0]:
            packet = os.read(device, MTU)
            source, destination = packet[12:16], packet[16:20]
            if (link := links.get(destination)) is not None:
                swapped = packet[:12] + destination + source + packet[20:]
                arrival = time.monotonic() + round_trips_s[link] / 2
                heapq.heappush(due, (arrival, swapped))
        while due and due[0][0] <= time.monotonic():
            os.write(device, heapq.heappop(due)[1])


class Links:
    """Needs its own network namespace, and a single-threaded process."""

    def __init__(self, stack: ExitStack) -> None:
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        request = struct.pack("16sH22x", b"slow", IFF_TUN | IFF_NO_PI)
        fcntl.ioctl(device, TUNSETIFF, request)
        for command in (
            "link set lo up",
            f"address add {OWN}/24 dev slow",
            f"link set slow up mtu {MTU} txqueuelen 10000",
        ):
            subprocess.run(["ip", *command.split()], check=True)

        context = multiprocessing.get_context("fork")
        self.round_trips_s = context.RawArray("d", len(LINKS))
        process = context.Process(target=mirror, args=(device, self.round_trips_s))
        process.start()
        stack.callback(process.kill)

    def set_round_trips(self, ms: dict[str, float]) -> None:
        self.round_trips_s[:] = [ms[link] / 1000 for link in LINKS]


def measured_round_trip_ms() -> float:
    """The median time it takes for a connection to a closed port to be refused."""
    times = []
    for _ in range(100):
        began = time.monotonic()
        with suppress(ConnectionRefusedError):
            socket.create_connection((CLIENT, 1)).close()
        times.append(time.monotonic() - began)
    return statistics.median(times) * 1000


def with_slow_flushes(command: Command, ms: float) -> Command:
    """Unlike LD_PRELOAD, this also works for Go. No other system call is slowed."""
    delay = f"--inject={FLUSHES}:delay_exit={round(ms * 1000)}"
    silent = ["--output=/dev/null", "--signal=none"]
    strace = ["strace", "-f", "--seccomp-bpf", f"--trace={FLUSHES}", delay, *silent]
    return [*strace, *guarded(command)]


def measured_flush_ms(directory: Path, added_ms: float) -> float:
    script = f"import machine; print(machine.flush_ms({str(directory)!r}))"
    command = with_slow_flushes([sys.executable, "-Bc", script], added_ms)
    return float(subprocess.check_output(command, cwd=Path(__file__).parent))


def via(link: str, text: str | Path) -> str:
    return str(text).replace(LOOPBACK, link)


class SlowPlumeria(Plumeria):
    def __init__(self, data: Path, programs: Path, secure: bool, ms: float) -> None:
        super().__init__(data, programs, secure)
        self.flush_ms = ms

    def command(self, member: int) -> Command:
        words = [via(MEMBER, word) for word in super().command(member)]
        words.append(f"--listen={via(ANY, self.endpoints[member])}")
        if not self.secure:
            # No other host can reach this namespace.
            words.append("--insecure-listen-anywhere")
        return with_slow_flushes(words, self.flush_ms)

    def for_clients(self, fails: bool) -> list[str]:
        return [via(CLIENT, endpoint) for endpoint in super().for_clients(fails)]


class SlowEtcd(Etcd):
    def __init__(self, data: Path, peers: Path, ms: float) -> None:
        super().__init__(data, peers)
        self.flush_ms = ms

    def command(self, member: int) -> Command:
        words = [
            via(ANY if str(word).startswith("--listen") else MEMBER, word)
            for word in super().command(member)
        ]
        return with_slow_flushes(words, self.flush_ms)

    def for_clients(self, fails: bool) -> list[str]:
        return [via(CLIENT, endpoint) for endpoint in super().for_clients(fails)]


class SlowZooKeeper(ZooKeeper):
    def __init__(self, data: Path, peers: Path, ms: float) -> None:
        super().__init__(data, peers)
        self.peers = [via(MEMBER, peer) for peer in self.peers]
        self.flush_ms = ms

    def command(self, member: int) -> Command:
        command = super().command(member)
        settings = Path(command[-1])
        text = via(ANY, settings.read_text())
        settings.write_text(f"{text}\nquorumListenOnAllIPs=true\n")
        return with_slow_flushes(command, self.flush_ms)

    def for_clients(self, fails: bool) -> list[str]:
        return [via(CLIENT, endpoint) for endpoint in super().for_clients(fails)]


class SlowValkey(Valkey):
    def __init__(self, data: Path, peers: Path, ms: float) -> None:
        super().__init__(data, peers, "redlock")
        self.flush_ms = ms

    def command(self, member: int) -> Command:
        words = [via(ANY, word) for word in super().command(member)]
        return with_slow_flushes([*words, "--protected-mode", "no"], self.flush_ms)

    def for_clients(self, fails: bool) -> list[str]:
        return [via(CLIENT, endpoint) for endpoint in super().for_clients(fails)]


class DistantPostgreSQL(PostgreSQL):
    """Only its link is slow."""

    def __init__(self, data: Path) -> None:
        super().__init__(data)
        with (self.dir / "0/pg_hba.conf").open("a") as rules:
            rules.write(f"host all all {DATABASE}/32 trust\n")

    def command(self, member: int) -> Command:
        return [via(ANY, word) for word in super().command(member)]

    def for_clients(self, fails: bool) -> list[str]:
        return [via(DATABASE, self.endpoints[0])]
