"""Callers increment database counters under reservations, while services and primaries die and HAProxy drops responses.

The database has no fence, so only the reservations keep an update from being lost.
"""

import contextlib
import http.client
import json
import os
import secrets
import sqlite3
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from launcher import TIMEOUT, Members, free_ports, spawn, until

CALLERS = 200
LOCKS = 40
UPDATES_BETWEEN_FAULTS = 200
VARIABLES = {"PATH": os.environ["PATH"], "LOCK_CONFIG": "/dev/null"}
# The status with which HAProxy replaces a tenth of the responses, after the service has executed the requests.
DROPPED = 500
HAPROXY = """
global
    maxconn 400
defaults
    mode http
    timeout connect 5s
    timeout client 70s
    timeout server 70s
    option redispatch 1
listen locks
    bind {0}:{1}
    balance roundrobin
    http-response deny deny_status {dropped} if {{ rand(10) eq 0 }}
    server one {0}:{2}
    server two {0}:{3}
"""


class Setting:
    """Three members, and two services behind HAProxy."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        ports = free_ports(6)
        self.directory, self.stack, self.ports = directory, stack, ports[3:]
        self.members = Members(directory, ports[:3])
        self.lockctl = ["lockctl", f"--endpoints={self.members.endpoints}"]
        self.token = secrets.token_hex()
        self.statuses: list[int] = []
        self.is_over = False
        stack.callback(self.members.kill)
        for member in self.members.addresses:
            self.members.launch(member, "lock-server", VARIABLES)
        until(self.primary, "the cluster serves")
        (directory / "token").touch(0o600)
        (directory / "token").write_text(self.token)
        self.services = {number: self.serve(number) for number in (1, 2)}
        (directory / "haproxy.cfg").write_text(HAPROXY.format(self.members.host, *self.ports, dropped=DROPPED))
        self.start(["haproxy", "-db", "-f", "haproxy.cfg"])
        self.ask("GET", "locks")

    def start(self, command: list[str]) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(spawn(command, self.directory / f"{command[0]}.log", env=VARIABLES))
        self.stack.callback(process.kill)
        return process

    def serve(self, number: int) -> subprocess.Popen[bytes]:
        listen = f"--listen={self.members.host}:{self.ports[number]}"
        return self.start([*self.lockctl, "serve", listen, "--require-token", "--token-file=token"])

    def primary(self) -> int:
        """The primary's id if all members are in sync, and otherwise 0."""
        status = subprocess.run([*self.lockctl, "--json", "status"], env=VARIABLES, capture_output=True)
        view = None if status.returncode else json.loads(status.stdout)["view"]
        return int(view["primary"]) if view and len(view["in_sync"]) == 3 else 0

    def kill_primary(self) -> int:
        found: list[int] = []

        def find() -> int:
            found.append(self.primary())
            return found[-1]

        until(find, "all members are in sync")
        self.members.kill(found[-1])
        return found[-1]

    def ask(self, method: str, path: str) -> tuple[int, dict[str, Any]]:
        """Retries the request until a service responds."""
        deadline, last = time.monotonic() + TIMEOUT, b""
        while not self.is_over and time.monotonic() < deadline:
            connection = http.client.HTTPConnection(self.members.host, self.ports[0], timeout=30)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request(method, f"/v1/{path}", headers={"Authorization": f"Bearer {self.token}"})
                answer = connection.getresponse()
                self.statuses.append(answer.status)
                if answer.status < 500:
                    return answer.status, json.load(answer)
                last = answer.read()
            time.sleep(0.2)
        logs = "".join((self.directory / f"{program}.log").read_text()[-1000:] for program in ("haproxy", "lockctl"))
        raise AssertionError(f"no answer to {method} {path}: {last!r}; statuses: {Counter(self.statuses)}\n{logs}")


class Counters:
    def __init__(self, setting: Setting, holder: str | None) -> None:
        self.setting, self.holder = setting, holder
        self.database = sqlite3.connect(":memory:", check_same_thread=False, isolation_level=None)
        self.database.execute("CREATE TABLE counters (id INTEGER PRIMARY KEY, value INTEGER, token INTEGER)")
        self.database.executemany("INSERT INTO counters VALUES (?, 0, 0)", [[lock] for lock in range(LOCKS)])
        self.one_statement = threading.Lock()
        # The token that each update has replaced, and its own.
        self.updates: list[tuple[int, int]] = []
        self.stops = False

    def sql(self, statement: str, *values: int) -> list[tuple[int, ...]]:
        with self.one_statement:
            return self.database.execute(statement, values).fetchall()

    def count(self, lock: int) -> None:
        while not self.stops:
            take = f"reservations?name=counter/{lock}&holder={self.holder or secrets.token_hex()}&for=20s&wait=10s"
            status, held = self.setting.ask("POST", take)
            assert status in (200, 409), held
            if status == 200:
                self.update(lock, held["id"])
                assert self.setting.ask("DELETE", f"reservations?id={held['id']}")[0] == 200

    def update(self, lock: int, reservation: int) -> None:
        """The extension lies between the read and the write, so faults hit callers in the middle of their work."""
        [(value, token)] = self.sql("SELECT value, token FROM counters WHERE id = ?", lock)
        sent = time.monotonic()
        status, held = self.setting.ask("PUT", f"reservations?id={reservation}&for=20s")
        assert status in (200, 410), held
        if status == 200 and time.monotonic() < sent + held["valid_ms"] / 1000:
            self.sql("UPDATE counters SET value = ?, token = ? WHERE id = ?", value + 1, held["token"], lock)
            self.updates.append((token, held["token"]))

    def advance(self) -> None:
        goal = len(self.updates) + UPDATES_BETWEEN_FAULTS
        print(f"{time.strftime('%T')} {len(self.updates)} updates", flush=True)
        until(lambda: len(self.updates) >= goal, "the callers count")


def inject_faults(setting: Setting, counters: Counters) -> None:
    for number in (1, 2):
        counters.advance()
        setting.services[number].kill()
        setting.services[number].wait()
        counters.advance()
        setting.services[number] = setting.serve(number)
        primary = setting.kill_primary()
        counters.advance()
        setting.members.launch(primary, "lock-server", VARIABLES)


def test_no_update_is_lost(tmp_path, pytestconfig):
    holder = "all" if pytestconfig.option.same_holder else None
    with contextlib.ExitStack() as stack:
        setting = Setting(tmp_path, stack)
        counters = Counters(setting, holder)
        pool = stack.enter_context(ThreadPoolExecutor(CALLERS))
        stack.callback(setattr, setting, "is_over", True)
        callers = [pool.submit(counters.count, caller % LOCKS) for caller in range(CALLERS)]
        try:
            inject_faults(setting, counters)
        finally:
            counters.stops = True
            for caller in callers:
                caller.result()
        [(total,)] = counters.sql("SELECT SUM(value) FROM counters")
        print(f"{len(counters.updates)} updates, sum {total}, statuses {dict(Counter(setting.statuses))}")
        assert total == len(counters.updates), "updates are lost"
        assert all(earlier < later for earlier, later in counters.updates), "a token has not risen"
        assert DROPPED in setting.statuses and not setting.members.ended()
        # A killed service's delayed reservation request can arrive after its retry has been released. That reservation
        # expires at the end of its duration.
        print(len(setting.ask("GET", "reservations")[1]["reservations"]), "reservations are left to their terms")
        until(lambda: not setting.ask("GET", "locks")[1]["locks"], "all locks are free", seconds=30)
