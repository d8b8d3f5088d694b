"""A relay between one client and its member that counts calls and drops notices."""

import contextlib
import itertools
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

from cluster import PORT

# Call numbers.
SUBMIT, RENEW, RENEW_WAITS, LIST_WAITS, FETCH_MAIL = 1, 25, 27, 38, 40
READ_LOCKS, ATTACH, BEGIN_RUN, AUXILIARY = 15, 24, 28, 100
OPENS = (0, 9)
HELLO_BYTES = 51
# Length of a welcome that accepts the connection.
WELCOME_BYTES = 41
# These have the same number of digits as a member's port.
_ports = itertools.count(PORT + 1)


def call_number(request: bytes) -> int | None:
    """The call number in a request body, or None for a cancellation."""

    def skip_numbers(count: int, at: int) -> int:
        for _ in range(count):
            at = next(i for i in range(at, len(request)) if request[i] < 0x80) + 1
        return at

    if request[0] != 0:
        return None
    # The kind and the deadline precede the trace id. The span, a flag and the id follow.
    return request[skip_numbers(3, skip_numbers(3, 0) + 16)]


class Relay:
    def __init__(self, member: str) -> None:
        host, port = member.split(":")
        self._member = (host, int(port))
        self._member_address = member.encode()
        self._listener = socket.create_server((host, next(_ports)))
        self.address = f"{host}:{self._listener.getsockname()[1]}"
        self.answers: Counter[int] = Counter()
        # Delay applied to each reply to a submission.
        self.delay_s = 0.0
        # Applied to the body of each frame that the client sends.
        self.change_call: Callable[[bytes], bytes] = lambda body: body
        # While this is set, the client's calls wait. They must not be dropped, because
        # clients rely on TCP never to deliver a call without the ones before it.
        self.stalls_calls = False
        # Whether to close the connection instead of forwarding the next call. This happens only once.
        self.resets_at_next_call = False
        # Whether to close the connection instead of forwarding the reply to a call with this number.
        self.is_cut_at: Callable[[int], bool] = lambda _: False
        # The connections, numbered from 1, whose calls never reach the member.
        self.drops_calls_of: set[int] = set()
        # If set, each `held_call` is held back, and this receives a function that sends it.
        self.holds_back: Callable[[Callable[[], None]], None] | None = None
        self.held_call = SUBMIT
        # Whether each hello is held back from the member until a call follows it.
        self.welcomes_after_first_call = False
        # For each connection, the number of earlier ones that were still open.
        self.open_at_accept: list[int] = []
        self._open: set[int] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self.stalls_calls = False
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.open_at_accept.append(len(self._open))
                self._open.add(number := len(self.open_at_accept))
                ends = client, socket.create_connection(self._member)
                for end in ends:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for work in (
                    partial(self._forward_calls, number),
                    self._forward_answers,
                ):
                    threading.Thread(target=work, args=ends, daemon=True).start()

    def _forward_calls(
        self, number: int, client: socket.socket, member: socket.socket
    ) -> None:
        with contextlib.suppress(OSError), client.makefile("rb") as got:
            hello = got.read(HELLO_BYTES)
            if self.welcomes_after_first_call:
                got.peek()
            member.sendall(hello)
            while body := got.read(int.from_bytes(got.read(4), "big")):
                while self.stalls_calls:
                    time.sleep(0.01)
                if self.resets_at_next_call:
                    self.resets_at_next_call = False
                    break
                body = self.change_call(body)
                send = partial(member.sendall, len(body).to_bytes(4, "big") + body)
                if self.holds_back and call_number(body) == self.held_call:
                    self.holds_back(send)
                elif number not in self.drops_calls_of:
                    send()
            member.shutdown(socket.SHUT_RDWR)
        self._open.discard(number)

    def _forward_answers(self, client: socket.socket, member: socket.socket) -> None:
        with contextlib.suppress(OSError), client, member, member.makefile("rb") as got:
            client.sendall(got.read(WELCOME_BYTES))
            while body := got.read(int.from_bytes(got.read(4), "big")):
                # The call number comes after the id and one more byte.
                at = next(i for i, byte in enumerate(body) if byte < 0x80) + 2
                self.answers[body[at]] += 1
                if self.is_cut_at(body[at]):
                    break
                if body[at] == SUBMIT and self.delay_s:
                    time.sleep(self.delay_s)
                if body[at] == FETCH_MAIL:
                    body = body[: at + 1] + b"\0\0\0"
                # A client that learned the member's address could bypass the relay.
                body = body.replace(self._member_address, self.address.encode())
                client.sendall(len(body).to_bytes(4, "big") + body)
            client.shutdown(socket.SHUT_RDWR)
