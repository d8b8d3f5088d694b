"""Web applications count each deposit once while their workers pause beyond the lease.

A worker is one process. It reads PORT, LEASE_SECONDS, DATABASE_URL and LOCK_ENDPOINTS.
For `POST /deposits/N`, it reads the balance in one fenced transaction. In a second one,
it records N, and writes the balance plus 1 if N is new.
"""

import contextlib
import http.client
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from urllib.parse import urlsplit

import pytest

import servers
import stores
from adapters import languages
from holders import SHORT_LEASE
from plumeria.sql import create_table
from proxy import Gate, Proxy
from servers import TIMEOUT, until

WORKERS = 3
# Each round pauses one worker, one round trip later than the round before.
ROUNDS, DEPOSITS = 10, 100


class Worker:
    def __init__(self, command: list[str], url: str, endpoints: str) -> None:
        target = urlsplit(url).port
        assert target
        self.proxy = Proxy(target)
        (self.port,) = servers.free_ports(1)
        self.failures = 0
        variables = servers.clean_environment(
            PORT=str(self.port),
            LEASE_SECONDS=str(SHORT_LEASE),
            DATABASE_URL=url.replace(f":{target}/", f":{self.proxy.port}/"),
            LOCK_ENDPOINTS=endpoints,
        )
        self.process = subprocess.Popen(command, env=variables)

    def listens(self) -> bool:
        assert self.process.poll() is None, "the worker has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def confirms(self, number: int) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, TIMEOUT)
        with contextlib.closing(connection):
            connection.request("POST", f"/deposits/{number}")
            response = connection.getresponse()
            response.read()
        self.failures += response.status != 200
        return response.status == 200

    def pause_at(self, gate: Gate) -> None:
        assert gate.reached.wait(TIMEOUT)
        self.process.send_signal(signal.SIGSTOP)
        time.sleep(SHORT_LEASE + 1)
        gate.opened.set()
        self.process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self.proxy.close()


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize(
    "build",
    [
        pytest.param(partial(module.application, name), id=name)
        for module in languages().values()
        for name in getattr(module, "APPLICATIONS", ())
    ],
)
def test_1000_deposits_are_counted_exactly(
    store: stores.Postgresql, build: Callable[[], list[str]]
) -> None:
    try:
        command = build()
    except servers.Missing as missing:
        pytest.skip(str(missing))
    create_table(store.admin)
    store.run("DROP TABLE IF EXISTS deposits")
    store.run("CREATE TABLE deposits (id INTEGER PRIMARY KEY)")
    endpoints = store.stack.enter_context(servers.lock_cluster(1)).endpoints
    pool = store.stack.enter_context(ThreadPoolExecutor(4 * WORKERS))
    workers = []
    for _ in range(WORKERS):
        workers.append(store.closes(Worker(command, store.url, endpoints)))
        until(workers[-1].listens, "a worker")

    def deposit(number: int) -> None:
        until(lambda: workers[number % WORKERS].confirms(number), f"deposit {number}")

    for turn in range(ROUNDS):
        paused = workers[turn % WORKERS]
        paused.proxy.gate = Gate(turn)
        deposits = pool.map(deposit, range(turn * DEPOSITS, (turn + 1) * DEPOSITS))
        paused.pause_at(paused.proxy.gate)
        list(deposits)
    assert store.run("SELECT COUNT(*) FROM deposits") == [(1000,)]
    assert store.balance() == 100 + 1000
    assert any(worker.failures for worker in workers), "no pause has ended a lock"
