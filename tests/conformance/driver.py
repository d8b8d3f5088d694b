"""A client library behind its driver. README.md lists the commands."""

import itertools
import os
import select
import subprocess
import time
from collections import defaultdict, deque
from pathlib import Path

from cluster import DEADLINE, environment

# A call that is still unanswered after this many seconds counts as waiting.
MOMENT = 0.3
_ids = itertools.count(1)


class Driver:
    """One process with one client.

    No thread reads ahead, so `has_answered` sees every line that the process wrote
    before the call. This lets a scenario check the order of events across two
    processes.
    """

    def __init__(self, command: list[str], log: Path, variables: dict[str, str]):
        self.log = log
        with log.open("wb") as errors:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=environment() | variables,
                bufsize=0,
            )
        self._unread = b""
        self._answers: dict[int, deque[list[str]]] = defaultdict(deque)

    def send(self, verb: str, *words: object, key: int | None = None) -> int:
        """Starts a command, and returns its id."""
        key = next(_ids) if key is None else key
        assert self.process.stdin
        line = " ".join(map(str, [verb, key, *words]))
        self.process.stdin.write(f"{line}\n".encode())
        return key

    def answer(self, key: int) -> list[str]:
        """Waits for the next line with this id, and returns its remaining words."""
        deadline = time.monotonic() + DEADLINE
        while not self._answers[key]:
            has_read = self._read(max(0.0, deadline - time.monotonic()))
            assert has_read, f"no answer to command {key}"
        return self._answers[key].popleft()

    def has_answered(self, key: int) -> bool:
        while self._read(0.0):
            pass
        return bool(self._answers[key])

    def ask(self, verb: str, *words: object, key: int | None = None) -> list[str]:
        return self.answer(self.send(verb, *words, key=key))

    def expect(self, key: int, word: str) -> list[str]:
        """Checks the first word of the next answer, and returns the rest."""
        answer = self.answer(key)
        assert answer[0] == word, f"expected {word}, got {' '.join(answer)}"
        return answer[1:]

    def acquire(self, name: str) -> tuple[int, int]:
        """Returns the id and token of an exclusive acquisition."""
        key = self.send("acquire", name, "exclusive", -1)
        return key, int(self.expect(key, "granted")[0])

    def release(self, key: int) -> None:
        self.expect(self.send("release", key=key), "released")

    def take(self, verb: str, *words: object) -> int:
        """Starts an acquisition of any kind, and returns its id."""
        key = self.send(verb, *words)
        self.expect(key, "granted")
        return key

    def can_acquire(self, verb: str, *words: object) -> bool:
        """Acquires and then releases. Returns False if the name is in use."""
        key = self.send(verb, *words)
        if (answer := self.answer(key)) == ["timeout"]:
            return False
        assert answer[0] == "granted", answer
        self.release(key)
        return True

    def finish(self, key: int) -> None:
        self.expect(self.send("finish", key=key), "finished")

    def has_signalled(self, key: int) -> bool:
        return self.expect(self.send("signal", key=key), "signal") == ["true"]

    def check_waits(self, *keys: int) -> None:
        time.sleep(MOMENT)
        for key in keys:
            assert not self.has_answered(key), self.answer(key)

    def pass_on(self, held: list[int], waiter: Driver, keys: list[int]) -> None:
        """Checks that the waiters are granted, but only after these valid guards are
        released.
        """
        waiter.check_waits(*keys)
        for key in held:
            self.finish(key)
        for key in keys:
            waiter.expect(key, "granted")

    def use(self, name: str, count: int, style: str = "blind") -> list[int]:
        return [
            int(t) for t in self.expect(self.send("use", name, count, style), "used")
        ]

    def is_valid(self, key: int) -> bool:
        return int(self.expect(self.send("valid", key=key), "valid")[0]) > 0

    def state(self) -> tuple[str, int]:
        """Returns the state and the number of session-lost notifications."""
        word, losses = self.expect(self.send("state"), "state")
        return word, int(losses)

    def logged(self) -> list[str]:
        return self.log.read_text(errors="replace").splitlines()

    def has_logged(self, words: str) -> bool:
        return any(words in line for line in self.logged())

    def sockets(self) -> list[str]:
        """The inodes of its TCP sockets.

        A build with the whole workspace's features also has tokio's socket pair for
        signals. tests/suites/layering.rs checks that the packages do not.
        """
        process = Path(f"/proc/{self.process.pid}")
        targets = [os.path.realpath(entry) for entry in (process / "fd").iterdir()]
        tables = (process / "net").glob("tcp*")
        rows = [row for table in tables for row in table.read_text().splitlines()[1:]]
        inodes = [row.split()[9] for row in rows]
        return [it for it in inodes if any(f"socket:[{it}]" in to for to in targets)]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def _read(self, seconds: float) -> bool:
        assert self.process.stdout
        if not select.select([self.process.stdout], [], [], seconds)[0]:
            return False
        data = os.read(self.process.stdout.fileno(), 1 << 16)
        *lines, self._unread = (self._unread + data).split(b"\n")
        for line in lines:
            key, *words = line.decode().split()
            self._answers[int(key)].append(words)
        return bool(data)


def kinds(answer: list[str]) -> set[str]:
    """The kinds that an answer's error matches. `timeout` maps to `in-use`."""
    if answer[0] == "timeout":
        return {"in-use"}
    assert answer[0] == "lost", f"expected an error, got {' '.join(answer)}"
    return set(answer[1].split("+"))
