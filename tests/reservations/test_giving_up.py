"""A caller that gives up behind HAProxy, with the manual's configuration, leaves the queue."""

import contextlib
import http.client
import json
import os
import secrets
from pathlib import Path
from typing import Any

from launcher import Members, free_ports, spawn, until
from samples import sample

VARIABLES = {"PATH": os.environ["PATH"], "LOCK_CONFIG": "/dev/null"}
TOKEN = secrets.token_hex()


def start_cluster_and_proxy(directory: Path, stack: contextlib.ExitStack) -> str:
    """Starts one member, a service and HAProxy. Returns the address of HAProxy."""
    member_port, service_port, proxy_port = free_ports(3)
    members = Members(directory, [member_port])
    stack.callback(members.kill)
    members.launch(1, "lock-server", VARIABLES)
    service, proxy = f"{members.host}:{service_port}", f"{members.host}:{proxy_port}"

    config = sample("docs/operate/http-service.md", "127.0.0.1:8180", "text")
    (directory / "haproxy.cfg").write_text(config.replace("127.0.0.1:8180", proxy).replace("127.0.0.1:7180", service))
    (directory / "token").touch(0o600)
    (directory / "token").write_text(TOKEN)
    serve = ["serve", f"--listen={service}", "--require-token", "--token-file=token"]
    for command in (["lockctl", f"--endpoints={members.endpoints}", *serve], ["haproxy", "-db", "-f", "haproxy.cfg"]):
        process = stack.enter_context(spawn(command, directory / f"{command[0]}.log", env=VARIABLES))
        stack.callback(process.kill)
    return proxy


def send(proxy: str, method: str, path: str) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(proxy, timeout=30)
    connection.request(method, f"/v1/{path}", headers={"Authorization": f"Bearer {TOKEN}"})
    return connection


def ask(proxy: str, method: str, path: str) -> dict[str, Any] | None:
    """The response, or None if the request failed."""
    with contextlib.suppress(OSError), contextlib.closing(send(proxy, method, path)) as connection:
        answer = connection.getresponse()
        if answer.status == 200:
            return dict(json.load(answer))
    return None


def waiters(proxy: str) -> list[str]:
    answer = ask(proxy, "GET", "locks?name=a")
    assert answer is not None, "the service does not list the lock"
    return [waiter["client"] for waiter in answer["locks"][0]["waiters"]]


def test_a_caller_that_gives_up_leaves_the_queue(tmp_path):
    with contextlib.ExitStack() as stack:
        proxy = start_cluster_and_proxy(tmp_path, stack)
        until(lambda: ask(proxy, "POST", "reservations?name=a&holder=alice&for=1h"), "alice has the lock")
        with contextlib.closing(send(proxy, "POST", "reservations?name=a&holder=bob&for=1h&wait=60s")):
            until(lambda: waiters(proxy) == ["bob"], "bob waits")
        # This timeout is shorter than the wait, because the queue would also empty when the wait expires.
        until(lambda: not waiters(proxy), "bob leaves the queue", seconds=30)
