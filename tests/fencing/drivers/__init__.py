"""Drivers that run one adapter's fenced call for test_fence_scenarios.py.

This package has one module per language. Its `ADAPTERS` maps each adapter's name to its
dialects, and `command(adapter)` builds the driver and returns its command. The driver
reads LOCK_ENDPOINTS and DATABASE_URL, and must not keep prepared statements if
PGBOUNCER=1. It answers each line of stdin with one line: `ok`, `ok VALUE`,
`unsupported`, or `error KIND MESSAGE`. The kinds are lost, regressed, unsafe and other.
An error exits the critical section, so the answer is then that of the fenced call.

    reset             Replace the connection or session.
    lock NAME         Acquire a lock exclusively.
    strict NAME       Like `lock`, with a strict client.
    unlock            Release it, and ignore a loss.
    begin [LEVEL]     Make the fenced call, and answer from inside its block.
    read, write N     Use the balance of account 7, through an ORM's entity if possible.
    sql STATEMENT     Run a statement.
    try STATEMENT     Run a statement, and swallow its error.
    commit, rollback  Call the adapter's own method.
    end               Return from the block.
    throw             Leave the block with an error whose text is "thrown".
    cancel            Cancel the block in the way of the language.
    enclose           Open an ordinary transaction in the way of the adapter.
    traffic           Run 10 concurrent statements on the pool, outside the block.
    abandon STATEMENT Like `throw`, while another task keeps running the statement on
                      the block's transaction. Answer when that task has ended.
    late LINE         Like `throw`. Another task then runs the line. Only Node has it.

test_plain.py also uses these lines, if the adapter's library has such a feature:

    plain             Like `begin`, with the library's own transaction and no fence.
    nest              Like `plain`, inside a block. Swallow the error of the inner one.
    branch STATEMENT  Another task runs it in a nested transaction, and stays there.
    start STATEMENT   Another task runs it. Answer at once.
    copy STATEMENT    Another task begins this COPY, whose source then stalls.
    stream QUERY      Read the rows one by one, and answer with their sum.
    cursor QUERY      Read the first row, and leave the others.
    keep STATEMENT    Prepare it, or else keep the transaction's handle for it.
    kept              Run that statement.

test_calls.py uses these lines for the other public calls of a fence:

    create [SCHEMA]   Create the table of the fences.
    set NAME          Like `begin`, under a new set: NAME/a exclusive and NAME/b shared.
    all NAME...       Like `begin`, under a new set of these exclusive locks.
    permit NAME       Like `begin`, under a new permit of a semaphore with one slot.
    fence             Add the lock to the open transaction, which must be a fenced one.
                      Java passes it twice, so that two tokens share a row.
    test              Like `enclose`, and declare that a test rolls it back.

`OLDEST` and `oldest(adapter)` provide the drivers with the oldest supported libraries.
`APPLICATIONS` and `application(name)` provide the applications for
test_applications.py, and `EXPORTERS` and `observed(exporter)` those for test_alert.py.
"""

import select
import subprocess
from urllib.parse import urlsplit

from proxy import Gate, Proxy
from servers import TIMEOUT, clean_environment


class Refused(Exception):
    """The driver has answered with an error. The text is `KIND MESSAGE`."""


class Unsupported(Exception):
    """The command cannot be expressed with this adapter."""


class Driver:
    """A running driver, which connects to the database server through its own proxy."""

    def __init__(self, command: list[str], url: str, **variables: str) -> None:
        port = urlsplit(url).port
        self.proxy = Proxy(port) if port else None
        if self.proxy:
            url = url.replace(f":{port}/", f":{self.proxy.port}/")
        self.gate = Gate()
        self.has_lock = False
        self.process = subprocess.Popen(
            command,
            env=clean_environment(DATABASE_URL=url, **variables),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )

    def __call__(self, *lines: str) -> list[int]:
        """Sends the lines up to the first error. Returns the values of the answers."""
        stdin, stdout = self.process.stdin, self.process.stdout
        assert stdin and stdout
        values = []
        for line in lines:
            if not self.proxy:
                self.gate.step()
            stdin.write(f"{line}\n".encode())
            assert select.select([stdout], [], [], TIMEOUT)[0], f"no answer to {line}"
            status, _, rest = stdout.readline().decode().strip().partition(" ")
            print(f"{self.process.pid}: {line} -> {status} {rest}")
            if status == "error":
                raise Refused(rest)
            if status == "unsupported":
                raise Unsupported(line)
            assert status == "ok", f"the driver ended or gave a wrong answer to {line}"
            values += [int(rest)] if line.startswith(("read", "stream")) else []
        return values

    def start_over(self, name: str) -> None:
        if self.has_lock:
            self("unlock")
        self("reset", f"lock {name}")
        self.has_lock = True

    def pause_after(self, steps: int) -> Gate:
        """A step is a round trip. With SQLite, it is a line."""
        self.gate = Gate(steps)
        if self.proxy:
            self.proxy.gate = self.gate
        return self.gate

    def close(self) -> None:
        with self.process:
            self.process.kill()
        if self.proxy:
            self.proxy.close()
