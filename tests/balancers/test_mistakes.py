"""Members and clients report a misconfigured load balancer, and a certificate that expires while in use."""

import contextlib
import http.client
import re
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import builds
from balancers import start_haproxy, states
from deployment import FRONT, VARIABLES, Deployment, ask, deploy, need_programs
from launcher import TIMEOUT, until

# HAProxy's `bind` options, its `server` options, and part of the client's error. Port 7300 belongs to a member without
# TLS.
MISTAKES = {
    "proxy-1": ("", "{backup}:7121 send-proxy", "PROXY protocol"),
    "proxy-2": ("", "{backup}:7121 send-proxy-v2", "PROXY protocol"),
    "own-certificate": ("ssl crt other.pem", "{backup}:7121", "terminate TLS"),
    "members-certificate": ("ssl crt member.pem", "{backup}:7121", "terminate TLS"),
    "encrypts-again": ("ssl crt member.pem", "{backup}:7121 ssl verify none", "pass TCP through"),
    "http": ("\n    mode http", "{backup}:7121", "HTTP"),
    "port-7111": ("", "{backup}:7111", "7111"),
    "port-7101": ("", "{backup}:7101", "forward-listen"),
    "plain-proxy": ("", "127.0.0.1:7300 send-proxy", "PROXY protocol"),
    "plain-http": ("\n    mode http", "127.0.0.1:7300", "HTTP"),
    "plain-port-7111": ("", "{backup}:7111", "7111"),
}
FIRST_PORT = 7201
GOOD_PORT = 7121
ATTEMPTS = 20
# All clients must start within this time.
VALIDITY_S = 20
HELLO = b"PLUMERIA\1\0\2" + bytes(40)
# Offset of the byte that is 0 if the member accepts the connection.
WELCOME_CODE = 10
AUTHORITY = """
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
copy_extensions = copy
policy = any
[any]
commonName = optional
"""


def start_balancer(deployment: Deployment, backup: int) -> None:
    deployment.run("lock-server", "certs", "other", "--member=1", "--name=other")
    deployment.run("sh", "-ec", "cat other/member-1.* > other.pem; cat locks/member-1/tls/member-1.* > member.pem")
    flags = ["--id=1", "--cluster=1=127.0.0.1:7300", "--data-dir=plain", "--allow-volatile", "--log-mib=4"]
    deployment.start("plain", "lock-server", *flags, "--auto-init")
    config = "defaults\n    mode tcp\n    timeout connect 1s\n    timeout client 1m\n    timeout server 1m\n"
    config += f"listen good\n    bind :{GOOD_PORT}\n    server member-1 10.0.0.1:7121\n"
    for port, (name, (front, back, _)) in enumerate(MISTAKES.items(), FIRST_PORT):
        config += f"listen {name}\n    bind :{port} {front}\n    server one {back.format(backup=f'10.0.0.{backup}')}\n"
    start_haproxy(deployment, "haproxy", config)
    until(lambda: states(deployment, "haproxy"), "HAProxy runs")


def start_client(deployment: Deployment, program: Path, variables: dict[str, str]) -> subprocess.Popen[str]:
    words = ["-", "me", "5000", "connect_timeout_ms=3000"]
    if program.name == "lockctl":
        words = ["run", "--lease=5s", "--connect-timeout=3s", "lockctl", "--", "cat"]
    return deployment.client(program.name, variables, str(program), *words)


def complaints(deployment: Deployment, program: Path, client: subprocess.Popen[str], part: str) -> str:
    """Requests a lock until the replies or the log contain `part`. On a busy host, the first dials can time out."""
    said = ""
    for number in range(1, ATTEMPTS + 1):
        said += ask(client, f"acquire {number} a exclusive 5000", seconds=1)
        if part in said + deployment.log(program.name):
            break
    return said + deployment.log(program.name)


def assert_says(said: str, *parts: str) -> None:
    assert all(part in said for part in parts), f"one of {parts} is missing in: {said}"


@pytest.fixture
def deployment() -> Iterator[Deployment]:
    need_programs("openssl")
    # With this limit, a member forwards about 300 connections.
    with deploy(file_limit=1024) as deployment:
        deployment.operate("init", "locks/bootstrap-code")
        yield deployment


@pytest.fixture(autouse=True)
def backup(deployment: Deployment) -> int:
    """Starts the balancer. Returns the member that its faulty configurations point to."""
    backup = deployment.primary() % 3 + 1
    start_balancer(deployment, backup)
    return backup


@pytest.fixture
def programs() -> list[Path]:
    drivers = [builds.DRIVERS / language for language in builds.LANGUAGES]
    return [Path("lockctl"), *filter(Path.exists, drivers)]


def test_clients_and_members_report_the_misconfigured_balancer(
    deployment: Deployment, programs: list[Path], subtests
) -> None:
    for port, (name, (_, _, part)) in enumerate(MISTAKES.items(), FIRST_PORT):
        variables = deployment.variables(port) | ({"LOCK_CREDENTIALS": ""} if name.startswith("plain") else {})
        for program, client in [(it, start_client(deployment, it, variables)) for it in programs]:
            with subtests.test(f"{name} in {program.name}"):
                assert_says(complaints(deployment, program, client, part), "load balancer", part)
            client.kill()
    logs = "".join(deployment.log(f"member-{member}") for member in deployment.members)
    assert_says(logs, "load balancer", "PROXY protocol", "terminate TLS")


def test_one_identity_cannot_use_up_all_forwarded_connections(deployment: Deployment, backup: int) -> None:
    files, host = deployment.directory / "locks/me/tls", f"10.0.0.{backup}"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(files / "ca.crt")
    context.load_cert_chain(files / "me.crt", files / "me.key")
    with contextlib.ExitStack() as stack:
        while True:
            plain = socket.create_connection((host, 7121), TIMEOUT)
            connection = stack.enter_context(context.wrap_socket(plain, server_hostname="member.plumeria"))
            connection.sendall(HELLO)
            if (welcome := connection.recv(1024))[WELCOME_CODE] != 0:
                break
        assert "forwarded" in deployment.operate(f"--endpoints={host}:7121", "usage")
        metrics = stack.enter_context(contextlib.closing(http.client.HTTPConnection(host, 7111)))
        metrics.request("GET", "/metrics")
        used, limit = map(int, re.findall(rb'resource="forwarded"} (\d+)', metrics.getresponse().read()))
        assert 0.8 < used / limit < 1, f"the alert sees {used} of {limit}"
    assert_says(repr(welcome), "remaining ones for other clients")


def expiring_credentials(deployment: Deployment, end: float) -> str:
    """The key is in SEC 1 format, which Java can read only after `lockctl credentials` has converted it."""
    (deployment.directory / "ca.conf").write_text(AUTHORITY)
    script = f"""
        touch index; openssl ecparam -name prime256v1 -genkey -out short.key
        openssl req -new -key short.key -subj /CN=me -addext subjectAltName=DNS:me -out short.csr
        openssl ca -batch -config ca.conf -cert locks/ca/ca.crt -keyfile locks/ca/ca.key -in short.csr -out short.crt \
            -startdate 200101000000Z -enddate {time.strftime("%y%m%d%H%M%SZ", time.gmtime(end))}
        lockctl credentials --endpoints={FRONT}:{GOOD_PORT} --tls-ca=locks/ca/ca.crt --tls-cert=short.crt \
            --tls-key=<(cat short.key)
    """
    return deployment.run("bash", "-ec", script)


def test_clients_report_their_expired_certificate(deployment: Deployment, programs: list[Path]) -> None:
    end = time.time() + VALIDITY_S
    variables = VARIABLES | {"LOCK_CREDENTIALS": expiring_credentials(deployment, end)}
    clients = [start_client(deployment, program, variables) for program in programs]
    for program, client in zip(programs, clients, strict=True):
        answers = (ask(client, f"acquire {number} {program.name} exclusive 5000") for number in range(1, ATTEMPTS))
        assert any(it.startswith("acquire") or " granted " in it for it in answers), deployment.log(program.name)
    assert_says(deployment.log("lockctl"), "the certificate of this client expires at")
    until(lambda: time.time() > end + 1, "the certificate expires")
    deployment.members[1].kill()
    deployment.members[1].wait()
    deployment.start_member(1)
    assert clients[0].wait(TIMEOUT) == 76 and "--outage-grace" not in deployment.log("lockctl")
    with contextlib.suppress(AssertionError):
        until(lambda: all("expired" in deployment.log(it.name) for it in programs), "all clients say so", seconds=20)
    for program in programs:
        assert_says(deployment.log(program.name), "certificate", "expired")
