"""A throwaway cluster, fake locks and rolled-back transactions for your tests.

With pytest, use the `plumeria_cluster` and `plumeria_client` fixtures. Otherwise:

    with Cluster() as cluster, plumeria.Client(cluster.endpoints) as client:
        ...
"""

import contextlib
import os
import shutil
import subprocess
import sysconfig
import tempfile
import threading
from typing import Any, Self

from plumeria._async_client import AsyncClient
from plumeria._client import Client
from plumeria._fakes import FakeAsyncHeld as FakeAsyncHeld
from plumeria._fakes import FakeHeld as FakeHeld
from plumeria._session import Session
from plumeria._sql_frameworks import test_transactions
from plumeria._waiting import wait
from plumeria.errors import InvalidArgument, PlumeriaError


def rolled_back(connection: Any, /) -> None:
    """Declares that the test will roll back this connection's open transaction.

    Until that transaction ends, `fenced` uses a savepoint inside it, including for
    sessions bound to the connection. You do not need this with Django's `TestCase`.

    Args:
        connection: A SQLAlchemy `Connection` or `AsyncConnection`, after `begin()`.
    """
    connection = getattr(connection, "sync_connection", connection)
    if not (hasattr(connection, "exec_driver_sql") and connection.in_transaction()):
        raise InvalidArgument(
            "pass a SQLAlchemy connection on which begin() has been called"
        )
    test_transactions.add(connection.get_transaction())


def find_program(name: str | os.PathLike[str]) -> str:
    """Returns the path to `lock-server` or `lockctl`.

    Looks first among the Python environment's scripts, where the `plumeria-server`
    package installs both, and then in `PATH`.

    Raises:
        PlumeriaError: The binary was not found.
    """
    path = shutil.which(name, path=sysconfig.get_path("scripts")) or shutil.which(name)
    if path is None:
        raise PlumeriaError(
            f"{os.fspath(name)!r} was not found; install the package plumeria-server, "
            "or add its directory to PATH"
        )
    return path


def lose_locks(client: Client | AsyncClient) -> None:
    """Ends the client's session, as if it had been cut off for longer than its lease.

    Its locks and permits are invalid when this returns, and no revoke hook runs. The
    client's next call opens a new session. This function blocks, but does not need an
    event loop.
    """
    wait(client._session.lose_locks())


class Cluster:
    """A real cluster on free local ports, whose data is deleted when it stops.

    A forked child can connect to the members, but cannot stop or start them.

    Attributes:
        endpoints: The addresses to pass to `Client`, starting with member 1.
    """

    def __init__(
        self, members: int = 1, *, program: str | os.PathLike[str] = "lock-server"
    ) -> None:
        """Starts the members, and waits until the cluster is available.

        Args:
            members: Number of members, from 1 to 9.
            program: Path to `lock-server`, or a name to look up with `find_program`.

        Raises:
            PlumeriaError: The binary was not found, or the cluster did not start.
        """
        # The cluster shuts down when this process closes the pipe or dies.
        arguments = ["dev", "--base-port=0", f"--replicas={members}"]
        arguments += ["--control", "--restart"]
        self._command_lock = threading.Lock()
        self._owner_pid = os.getpid()
        self._stopped_members: set[int] = set()
        with tempfile.TemporaryFile("w+", errors="replace") as errors:
            self._process = subprocess.Popen(
                [find_program(program), *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                start_new_session=True,
            )
            assert self._process.stdout is not None
            line = self._process.stdout.readline().strip()
            self.endpoints: list[str] = line.split(",")
            if not line:
                self.stop()
                errors.seek(0)
                raise PlumeriaError(f"the cluster did not start: {errors.read()}")
        Session.test_members.update(self.endpoints)

    def stop_member(self, number: int) -> None:
        """Kills a member, but keeps its data. Members are numbered from 1."""
        self._command(f"stop {number:d}")
        self._stopped_members.add(number)

    def start_member(self, number: int) -> None:
        """Restarts a stopped member, and waits until it responds."""
        self._command(f"start {number:d}")
        self._stopped_members.discard(number)

    def lose_locks(self, client: Client | AsyncClient) -> None:
        """Like the `lose_locks` function."""
        lose_locks(client)

    def _all_members_running(self) -> bool:
        """Whether all members are running."""
        return self._process.returncode is None and not self._stopped_members

    def _command(self, line: str) -> None:
        if os.getpid() != self._owner_pid:
            raise PlumeriaError(f"'{line}' failed: the parent process owns the cluster")
        assert self._process.stdin is not None and self._process.stdout is not None
        answer = ""
        with self._command_lock, contextlib.suppress(BrokenPipeError):
            if self._process.poll() is None:
                print(line, file=self._process.stdin, flush=True)
                answer = self._process.stdout.readline().strip()
        if answer != "ok":
            cause = answer.removeprefix("error ") or "the test cluster has exited"
            raise PlumeriaError(f"'{line}' failed: {cause}")

    def stop(self) -> None:
        """Stops the members and removes their data. Does nothing in a forked child."""
        if os.getpid() == self._owner_pid and self._process.returncode is None:
            Session.test_members.difference_update(self.endpoints)
            self._process.terminate()
            self._process.communicate()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()
