"""A network between one client and a cluster that counts and disrupts connections."""

import contextlib
import ctypes
import itertools
import select
import socket
import struct
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from launcher import Members

# The client dials a member's port plus this number.
PORT_OFFSET = 100
# A member's forwarding port is its own port plus this number.
FORWARDING_OFFSET = 20
BALANCER_PORT = 9300
SO_ATTACH_FILTER = 26
# The only instruction of a socket filter that discards every packet.
DISCARD = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
# Offsets within a welcome message.
WELCOME_CODE, WELCOME_MEMBER = 10, 27


class Flow:
    """A single client connection."""

    def __init__(self, member: int, client: socket.socket) -> None:
        self.member = member
        self.client = client
        # The member that welcomed the client, possibly through another member that forwards to it.
        self.welcomed_by: int | None = None
        self.is_dropped = False
        ends = client.getpeername(), client.getsockname()
        self._ends = [
            f"{struct.unpack('I', socket.inet_aton(host))[0]:08X}:{port:04X}"
            for host, port in ends
        ]

    def drop(self) -> None:
        """A firewall discards its packets, so that not even the kernel answers."""
        program = struct.pack("HP", 1, ctypes.addressof(DISCARD))
        self.client.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
        self.is_dropped = True

    @property
    def is_open(self) -> bool:
        """Notices the client's close even if earlier bytes are still held back."""
        if self.is_dropped:
            return self._is_established_at_client()
        poll = select.poll()
        poll.register(self.client, select.POLLRDHUP)
        return not poll.poll(0)

    def _is_established_at_client(self) -> bool:
        # Java uses IPv6 sockets, whose addresses have a prefix.
        tables = (table.read_text() for table in Path("/proc/net").glob("tcp*"))
        rows = (line.split() for table in tables for line in table.splitlines())
        return any(
            [row[1][-13:], row[2][-13:], row[3]] == [*self._ends, "01"] for row in rows
        )


class Network:
    """Replies are rewritten, so the client believes that `addresses` are the members' own."""

    def __init__(self, members: Members) -> None:
        self.flows: list[Flow] = []
        # Delay applied to everything that the members send.
        self.delay_s = 0.0
        self.addresses: dict[int, str] = {}
        # The dropped connections that were still open when the client dialled their
        # member again.
        self.raced: list[Flow] = []
        self._members = members
        self._runs = {member: threading.Event() for member in members.addresses}
        self._sockets: list[socket.socket] = []
        for member in members.addresses:
            self._runs[member].set()
            port = self._port(member) + PORT_OFFSET
            self.addresses[member] = self._listen(port, itertools.repeat(member), 0)

    def balancer(self, targets: Iterator[int]) -> str:
        """An address that routes to these members' forwarding ports in turn."""
        return self._listen(BALANCER_PORT, targets, FORWARDING_OFFSET)

    def close(self) -> None:
        for end in self._sockets:
            with contextlib.suppress(OSError), end:
                end.shutdown(socket.SHUT_RDWR)

    def open_flows(self, member: int) -> list[Flow]:
        return [it for it in self.flows if it.member == member and it.is_open]

    def connected_members(self) -> set[int]:
        return {it.welcomed_by for it in self.flows if it.welcomed_by and it.is_open}

    @contextlib.contextmanager
    def paused(self, *members: int) -> Iterator[None]:
        """To this client, the members seem paused. The view does not change."""
        for member in members:
            self._runs[member].clear()
        try:
            yield
        finally:
            for member in members:
                self._runs[member].set()

    def _port(self, member: int) -> int:
        return int(self._members.addresses[member].split(":")[1])

    def _listen(self, port: int, targets: Iterator[int], offset: int) -> str:
        listener = socket.create_server((self._members.host, port))
        self._sockets.append(listener)
        start(self._accept, listener, targets, offset)
        return f"{self._members.host}:{port}"

    def _accept(
        self, listener: socket.socket, targets: Iterator[int], offset: int
    ) -> None:
        for member in targets:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            self._sockets.append(client)
            self.raced += [it for it in self.open_flows(member) if it.is_dropped]
            # The client may already have reset the connection.
            with contextlib.suppress(OSError):
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.flows.append(flow := Flow(member, client))
                start(self._connect, flow, client, self._port(member) + offset)

    def _connect(self, flow: Flow, client: socket.socket, port: int) -> None:
        # A member would close a connection whose hello is held back.
        self._runs[flow.member].wait()
        try:
            member = socket.create_connection((self._members.host, port))
        except OSError:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)
            return
        self._sockets.append(member)
        member.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        start(self._pass, flow, member, client, True)
        self._pass(flow, client, member, False)

    def _pass(
        self, flow: Flow, source: socket.socket, sink: socket.socket, is_answer: bool
    ) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                self._runs[flow.member].wait()
                if is_answer:
                    time.sleep(self.delay_s)
                    for member, own in self._members.addresses.items():
                        seen = self.addresses[member]
                        data = data.replace(own.encode(), seen.encode())
                if not flow.is_dropped:
                    sink.sendall(data)
                if (
                    is_answer
                    and data.startswith(b"PLUMERIA")
                    and not data[WELCOME_CODE]
                ):
                    flow.welcomed_by = data[WELCOME_MEMBER]
        if not flow.is_dropped:
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)


def start(work, *arguments) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()
