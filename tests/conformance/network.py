"""A network between one client and a cluster, which counts and disturbs connections."""

from __future__ import annotations

import contextlib
import select
import socket
import threading
import time
from collections.abc import Iterator

from launcher import Members

# The client dials a member's port plus this number.
PORT_OFFSET = 100


class Flow:
    """One connection of the client."""

    def __init__(self, member: int, client: socket.socket) -> None:
        self.member = member
        self.client = client
        # Whether a firewall discards its bytes, and tells neither side.
        self.is_dropped = False

    @property
    def is_open(self) -> bool:
        """Notices the client's close even if earlier bytes are still held back."""
        poll = select.poll()
        poll.register(self.client, select.POLLRDHUP)
        return not poll.poll(0)


class Network:
    """The client takes `addresses` for the members' own, because answers are rewritten."""

    def __init__(self, members: Members) -> None:
        self.flows: list[Flow] = []
        # Delay of everything that the members send.
        self.delay_s = 0.0
        self.addresses: dict[int, str] = {}
        self._members = members
        self._runs = {member: threading.Event() for member in members.addresses}
        self._sockets: list[socket.socket] = []
        for member, address in members.addresses.items():
            port = int(address.split(":")[1])
            listener = socket.create_server((members.host, port + PORT_OFFSET))
            self.addresses[member] = f"{members.host}:{port + PORT_OFFSET}"
            self._sockets.append(listener)
            self._runs[member].set()
            start(self._accept, listener, member, port)

    def close(self) -> None:
        for end in self._sockets:
            with contextlib.suppress(OSError), end:
                end.shutdown(socket.SHUT_RDWR)

    def open_flows(self, member: int) -> list[Flow]:
        return [it for it in self.flows if it.member == member and it.is_open]

    def dials_since(self, flow: Flow) -> int:
        return len(self.flows) - self.flows.index(flow) - 1

    def drop_flows(self) -> None:
        """A firewall forgets all current connections. New ones work."""
        for flow in self.flows:
            flow.is_dropped = True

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

    def _accept(self, listener: socket.socket, member: int, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                self.flows.append(flow := Flow(member, client))
                self._sockets.append(client)
                start(self._connect, flow, client, port)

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
        for end in (client, member):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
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
        if not flow.is_dropped:
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)


def start(work, *arguments) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()
