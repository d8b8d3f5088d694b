"""A throw-away cluster for the tests of your program.

@pytest.fixture(scope="session")
def cluster():
    with plumeria.testing.Cluster() as cluster:
        yield cluster

def test_report(cluster):
    with plumeria.Client(cluster.endpoints) as client:
        ...
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile

from plumeria.errors import PlumeriaError

# `cat` ends when this process closes its pipe or dies, and the cluster ends with `cat`.
_COMMAND = 'echo "$LOCK_ENDPOINTS"; exec cat'


class Cluster:
    """Real members on free ports of this host. Their data is removed at the end.

    Attributes:
        endpoints: The addresses, for `Client`.
    """

    def __init__(
        self, members: int = 1, *, program: str | os.PathLike[str] = "lock-server"
    ) -> None:
        """Starts the members, and waits until they serve.

        Args:
            members: Number of members, from 1 to 9.
            program: Path of `lock-server`, or its name in `PATH`.

        Raises:
            PlumeriaError: The program is missing, or the cluster did not start.
        """
        path = shutil.which(program)
        if path is None:
            raise PlumeriaError(
                f"{os.fspath(program)!r} was not found; install the Plumeria server, "
                "or pass its path as program="
            )
        arguments = ["dev", "--base-port=0", f"--replicas={members}", "--restart"]
        with tempfile.TemporaryFile("w+", errors="replace") as errors:
            self._process = subprocess.Popen(
                [path, *arguments, "--exec", _COMMAND],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                start_new_session=True,
            )
            assert self._process.stdout is not None
            line = self._process.stdout.readline().strip()
            if not line:
                self.stop()
                errors.seek(0)
                raise PlumeriaError(f"the cluster did not start: {errors.read()}")
        self.endpoints: list[str] = line.split(",")

    def stop(self) -> None:
        """Stops the members and removes their data."""
        if self._process.returncode is None:
            self._process.terminate()
            self._process.communicate()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()
