"""A TCP proxy that can pause an application before any statement, whatever its
language.
"""

import contextlib
import socket
import threading
from collections.abc import Callable

# Start of PostgreSQL's ReadyForQuery message. Its last byte is T inside a transaction.
READY = b"Z\0\0\0\5"


class Gate:
    """Lets a number of steps pass, and holds the next one until the test opens it."""

    def __init__(self, steps: int = -1) -> None:
        self.steps = steps
        self.reached, self.opened = threading.Event(), threading.Event()
        # Connection whose request is held.
        self.link: Link | None = None

    def step(self, link: Link | None = None) -> None:
        self.steps -= 1
        if self.steps == -1:
            self.link = link
            self.reached.set()
            self.opened.wait()


class Proxy:
    """Each round trip to the server on loopback port `target` counts as one step for a
    gate.
    """

    def __init__(self, target: int) -> None:
        self.target = target
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.gate = Gate()
        self.links: list[Link] = []
        # For each round trip, whether it began inside a PostgreSQL transaction.
        self.round_trips: list[bool] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with self.listener, contextlib.suppress(OSError):
            while True:
                Link(self, self.listener.accept()[0])

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        for link in self.links:
            link.cut()
        self.gate.opened.set()


class Link:
    """One connection through the proxy."""

    def __init__(self, proxy: Proxy, client: socket.socket) -> None:
        self.proxy = proxy
        self.ends = (client, socket.create_connection(("127.0.0.1", proxy.target)))
        self.sent = bytearray()
        self.is_answered, self.in_transaction = True, False
        # A test that has seen an answer must find its connection in this list.
        proxy.links.append(self)
        threading.Thread(target=self._serve, daemon=True).start()

    def cut(self) -> None:
        for end in self.ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _serve(self) -> None:
        client, server = self.ends
        with client, server:
            back = threading.Thread(
                target=self._copy, args=(server, client, self._answer)
            )
            back.start()
            self._copy(client, server, self._request)
            back.join()

    def _copy(
        self, source: socket.socket, sink: socket.socket, see: Callable[[bytes], None]
    ) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                see(data)
                sink.sendall(data)
        self.cut()

    def _request(self, data: bytes) -> None:
        self.sent += data
        if self.is_answered:
            self.is_answered = False
            self.proxy.round_trips.append(self.in_transaction)
            self.proxy.gate.step(self)

    def _answer(self, data: bytes) -> None:
        self.is_answered = True
        if data[-6:-1] == READY:
            self.in_transaction = data.endswith(b"T")
