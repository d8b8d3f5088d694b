"""The examples of docs/guides/shards.md. The tests only set the number of shards, and make the work slow to stop."""

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

from launcher import Members, spawn, until

ROOT = Path(__file__).resolve().parents[2]
# A worker decides four times a second, so this is long enough for a wrong move to show.
REST_S = 2


def edited(example: str, directory: Path, replacements: dict[str, str]) -> Path:
    text = (ROOT / example).read_text()
    for old, new in replacements.items():
        assert text.count(old) == 1
        text = text.replace(old, new)
    copy = directory / Path(example).name
    copy.write_text(text)
    return copy


def python_worker(directory: Path, shards: int) -> list[str]:
    stop = '        logging.info("stops'
    edits = {"range(12)": f"range({shards})", stop: "        await asyncio.sleep(0.5)\n" + stop}
    return [sys.executable, str(edited("clients/python/examples/shards.py", directory, edits))]


def go_worker(directory: Path, shards: int) -> list[str]:
    edits = {", 12\n": f", {shards}\n", "<-ctx.Done()\n": "<-ctx.Done()\ntime.Sleep(time.Second / 2)\n"}
    source = edited("clients/go/examples/shards/main.go", directory, edits)
    program = directory / "shards"
    subprocess.run(["go", "-C", ROOT / "clients/go", "build", "-buildvcs=false", "-o", program, source], check=True)
    return [str(program)]


class Crew:
    """Workers that all append to one log, so it records their events in order."""

    def __init__(self, directory: Path, members: Members, shards: int):
        self.commands = {"python": python_worker(directory, shards), "go": go_worker(directory, shards)}
        self.variables = os.environ | {"LOCK_ENDPOINTS": members.endpoints}
        self.log, self.shards = directory / "workers.log", shards
        self.log.touch()
        self.started: list[subprocess.Popen[bytes]] = []
        self.active: list[subprocess.Popen[bytes]] = []

    def start(self, *languages: str) -> None:
        workers = [spawn(self.commands[it], self.log, env=self.variables) for it in languages]
        self.started += workers
        self.active += workers

    def remove(self, worker: subprocess.Popen[bytes], how: signal.Signals) -> None:
        worker.send_signal(how)
        self.active.remove(worker)
        if how == signal.SIGTERM:
            assert worker.wait(60) == 0
        else:
            with self.log.open("a") as log:
                log.write(f"{worker.pid} halts\n")

    def replay(self) -> tuple[dict[str, int], int]:
        """Checks the log. Returns the worker of each shard, and the number of starts."""
        owners, tokens, starts = {}, {}, 0
        for line in self.log.read_text().splitlines(keepends=True):
            match line.split() if line.endswith("\n") else []:
                case [pid, "starts", shard, "with", "token", token]:
                    assert shard not in owners, f"{shard} has the workers {owners[shard]} and {pid}"
                    assert int(token) > tokens.get(shard, 0)
                    owners[shard], tokens[shard] = int(pid), int(token)
                    starts += 1
                case [pid, "stops", shard] if owners.get(shard) == int(pid):
                    del owners[shard]
                case [pid, "halts"]:
                    owners = {shard: owner for shard, owner in owners.items() if owner != int(pid)}
        return owners, starts

    def shares(self) -> list[int]:
        counts = Counter(self.replay()[0].values())
        return sorted(counts[worker.pid] for worker in self.active)

    def settle(self) -> int:
        """Waits for even shares. Returns the number of starts so far."""

        def is_even() -> bool:
            shares = self.shares()
            return sum(shares) == self.shards and shares[-1] - shares[0] <= 1

        until(is_even, "even shares", 0.25)
        starts = self.replay()[1]
        time.sleep(REST_S)
        assert self.replay()[1] == starts and is_even()
        return starts


@pytest.fixture
def members(tmp_path):
    cluster = Members(tmp_path, range(9101, 9104))
    for member in cluster.addresses:
        cluster.launch(member, "lock-server", dict(os.environ))
    until(lambda: len(view(cluster).get("in_sync", ())) == 3, "all members")
    yield cluster
    cluster.kill()


@pytest.fixture
def crew(request, tmp_path, members):
    workers = Crew(tmp_path, members, request.param)
    yield workers
    for worker in workers.started:
        worker.kill()
        worker.wait()


def view(members: Members) -> dict:
    status = subprocess.run(["lockctl", "--json", f"--endpoints={members.endpoints}", "status"], capture_output=True)
    return {} if status.returncode else json.loads(status.stdout)["view"]


@pytest.mark.parametrize("crew", [12], indirect=True)
@pytest.mark.parametrize("language", ["python", "go"])
def test_three_workers_have_four_shards_each_and_two_have_six(crew: Crew, language: str) -> None:
    crew.start(language, language, language)
    starts = crew.settle()
    assert crew.shares() == [4, 4, 4]
    crew.remove(crew.active[0], signal.SIGTERM)
    assert (crew.settle() - starts, crew.shares()) == (4, [6, 6])


@pytest.mark.parametrize("crew", [1000], indirect=True)
def test_only_the_shards_of_a_worker_that_joins_or_leaves_move(crew: Crew, members: Members) -> None:
    crew.start(*["python", "go"] * 9, "python")
    starts = crew.settle()
    crew.start("go")
    assert crew.settle() - starts == 50

    starts += 50
    members.kill(view(members)["primary"])
    until(lambda: view(members), "a new primary")
    assert crew.settle() == starts

    # The first two workers are one Python and one Go worker, and so is each later pair.
    leaving, dying, hanging = crew.active[0:2], crew.active[2:4], crew.active[4:6]
    for worker in leaving:
        moving = list(crew.replay()[0].values()).count(worker.pid)
        crew.remove(worker, signal.SIGTERM)
        starts += moving
        assert crew.settle() == starts

    for worker in dying:
        crew.remove(worker, signal.SIGKILL)
    for worker in hanging:
        crew.remove(worker, signal.SIGSTOP)
    starts += crew.shards - sum(crew.shares())
    assert crew.settle() == starts

    for worker in hanging:
        worker.send_signal(signal.SIGCONT)
    crew.active += hanging
    crew.settle()

    # Even the work that lost its lock was allowed to finish its cleanup.
    for worker in hanging:
        crew.remove(worker, signal.SIGTERM)
        log = "\n" + crew.log.read_text()
        assert log.count(f"\n{worker.pid} stops ") == log.count(f"\n{worker.pid} starts ")
