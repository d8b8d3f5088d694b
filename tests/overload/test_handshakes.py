"""How a member handles the TLS handshakes of clients that are waiting or have disconnected."""

import json
import os
import signal
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack

import pytest

from launcher import Members, spawn, until

VARIABLES = {k: v for k, v in os.environ.items() if not k.startswith("LOCK_")}
# The first byte of a TLS handshake record.
HANDSHAKE = b"\x16"


class Member(Members):
    """A cluster of one member with TLS."""

    def __init__(self, directory):
        super().__init__(directory, [9101])
        certs = ["lock-server", "certs", directory, "--member=1", "--client=app"]
        subprocess.run(certs, check=True, capture_output=True)
        self.launch(1, "lock-server", VARIABLES, "--log-mib=4", *self.tls("member-1"))
        self.lockctl = ["lockctl", "--config=/dev/null", *self.tls("app")]
        self.lockctl.append(f"--endpoints={self.endpoints}")
        self.context = ssl.create_default_context(cafile=directory / "ca.crt")

    def tls(self, name):
        files = {"cert": f"{name}.crt", "key": f"{name}.key", "ca": "ca.crt"}
        return [f"--tls-{flag}={self.directory / file}" for flag, file in files.items()]

    def held(self):
        """The names of the held locks, or None while the member is unavailable."""
        command = [*self.lockctl, "locks", "--json"]
        done = subprocess.run(command, capture_output=True, env=VARIABLES, check=False)
        return None if done.returncode else [it["name"] for it in json.loads(done.stdout)]

    def caller(self):
        """A connection that has sent the first message of a handshake."""
        sent = ssl.MemoryBIO()
        tls = self.context.wrap_bio(ssl.MemoryBIO(), sent, False, "member.plumeria")
        with pytest.raises(ssl.SSLWantReadError):
            tls.do_handshake()
        connection = socket.create_connection((self.host, 9101), timeout=60)
        connection.sendall(sent.read())
        return connection


@pytest.fixture
def member(tmp_path):
    member = Member(tmp_path)
    try:
        until(lambda: member.held() == [], "the member serves")
        yield member
    finally:
        member.kill()


def test_only_callers_that_are_still_connected_get_a_handshake(member):
    with ExitStack() as stack:
        member.pause()
        callers = [stack.enter_context(member.caller()) for _ in range(120)]
        # To the member, these look disconnected, but they can still read what it sends.
        gone, present = callers[0::2], callers[1::2]
        for caller in gone:
            caller.shutdown(socket.SHUT_WR)
        member.resume()
        assert sum(it.recv(1) == HANDSHAKE for it in present) == len(present)
        assert sum(it.recv(1) == HANDSHAKE for it in gone) == 0
    assert member.held() == []
    assert "TLS" not in "".join(line for line in member.log(1).read_text().splitlines() if "WARN" in line)


def test_a_lease_does_not_expire_while_handshakes_are_stuck_in_a_new_view(member):
    lease_s = 8
    command = [*member.lockctl, "run", f"--lease={lease_s}s", "job", "--", "cat", "fifo"]
    os.mkfifo(member.directory / "fifo")
    holder = spawn(command, member.directory / "holder.log", env=VARIABLES)
    with ExitStack() as stack:
        stack.callback(holder.kill)
        until(lambda: member.held() == ["job"], "the lock is held")
        # Like a client that waits for its handshake, it no longer renews its lease.
        holder.send_signal(signal.SIGSTOP)
        for _ in range(2 * lease_s):
            stack.enter_context(member.caller())
            time.sleep(1)
        assert member.held() == ["job"]
        until(lambda: member.held() == [], "the lease expires after the backlog")
    holder.wait()
