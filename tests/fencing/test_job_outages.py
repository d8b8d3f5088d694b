"""A job with a grace period survives an outage without delaying any other holder.

Each test runs the jobs from `imports` side by side, on three-member clusters.
OUTAGES=short or OUTAGES=full enables these tests and selects their timings.
"""

import contextlib
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import imports
import servers
import stores
from plumeria.sql import create_table
from servers import TIMEOUT, LockCluster, clean_environment, until


class Times(NamedTuple):
    """In seconds."""

    lease: int
    outages: tuple[int, ...]
    cut: int
    # Time allowed for a commit and for a rival's command to start.
    slack: int


SHORT, FULL = Times(5, (3, 7, 14), 10, 10), Times(15, (10, 30, 120), 60, 2)
TIMES = {"short": SHORT, "full": FULL}[os.environ["OUTAGES"]]
GRACE = 300
LOST = 76

pytestmark = pytest.mark.parametrize("store", ["postgresql"], indirect=True)


class Job:
    """A running job from `imports`."""

    def __init__(self, language: str, name: str, endpoints: str, store: stores.Sql):
        self.name, self.store, self.is_shell = name, store, language == "lockctl"
        self.log: Path = store.directory / f"{name}.log"
        times_ms = [str(1000 * seconds) for seconds in (TIMES.lease, GRACE)]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [*imports.command(language), name, *times_ms],
                cwd=store.directory,
                env=clean_environment(LOCK_ENDPOINTS=endpoints, **store.variables),
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                bufsize=0,
                start_new_session=True,
            )
        store.stack.callback(self.kill)

    def __repr__(self) -> str:
        return f"{self.name}: {self.log.read_text()}"

    def feed(self, part: str) -> None:
        assert self.process.stdin
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(f"{part}\n".encode())

    def close_input(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()

    def rows(self) -> list[tuple[str, int]]:
        """Each part that it has written, with the token."""
        if not self.is_shell:
            return self.store.run(
                f"SELECT part, token FROM parts WHERE job = '{self.name}'"
            )
        file = self.log.with_suffix(".parts")
        lines = file.read_text().splitlines() if file.exists() else []
        return [(part, int(token)) for part, token in map(str.split, lines)]

    def parts(self) -> list[str]:
        return sorted(part for part, _ in self.rows())

    def wait_until(self, condition: Callable[[], object]) -> None:
        until(lambda: condition() or self.process.poll() is not None, self.name)
        assert condition(), self

    def kill(self) -> None:
        with self.process:
            self.process.kill()


class Link:
    """The network between some hosts and a cluster. A cut delays all data."""

    def __init__(self, cluster: LockCluster, stack: contextlib.ExitStack) -> None:
        self.host = cluster.addresses[1].partition(":")[0]
        # Clients learn addresses from the members, so replies must contain this one.
        self.alias = self.host[:-1] + str(int(self.host[-1]) ^ 1)
        self.endpoints = cluster.endpoints.replace(self.host, self.alias)
        self.is_up = threading.Event()
        self.is_up.set()
        stack.callback(self.is_up.set)
        for address in cluster.addresses.values():
            port = int(address.partition(":")[2])
            listener = stack.enter_context(socket.create_server((self.alias, port)))
            stack.callback(listener.shutdown, socket.SHUT_RDWR)
            in_background(self._accept, listener, port)

    def _accept(self, listener: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                in_background(self._serve, listener.accept()[0], port)

    def _serve(self, client: socket.socket, port: int) -> None:
        self.is_up.wait()
        with (
            contextlib.suppress(OSError),
            client,
            socket.create_connection((self.host, port)) as member,
        ):
            answers = in_background(self._copy, member, client)
            self._copy(client, member)
            answers.join()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(65536)) and self.is_up.wait():
                sink.sendall(data.replace(self.host.encode(), self.alias.encode()))
        self.is_up.wait()
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def in_background(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


@pytest.fixture
def start(store: stores.Sql) -> Callable[[str, str], list[Job]]:
    """Starts a case's job in each language, and feeds each its first part."""
    try:
        for language in imports.LANGUAGES:
            imports.command(language)
    except servers.Missing as missing:
        pytest.skip(str(missing))
    create_table(store.admin)
    store.run("DROP TABLE IF EXISTS parts")
    store.run("CREATE TABLE parts (job TEXT, part TEXT, token BIGINT)")

    def start(case: str, endpoints: str) -> list[Job]:
        jobs = [Job(it, f"{case}-{it}", endpoints, store) for it in imports.LANGUAGES]
        for job in jobs:
            job.feed("first")
        return jobs

    return start


def listing(cluster: LockCluster, *command: str) -> dict[str, Any]:
    result = cluster.lockctl(*command, "--json", "--connect-timeout=1m")
    result.check_returncode()
    return {row["name"]: row for row in json.loads(result.stdout)}


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


@contextlib.contextmanager
def no_majority(cluster: LockCluster) -> Iterator[None]:
    cluster.kill(1, 2)
    yield
    cluster.start(1, 2)


@contextlib.contextmanager
def all_paused(cluster: LockCluster) -> Iterator[None]:
    cluster.pause()
    yield
    cluster.resume()


@pytest.mark.parametrize("seconds", TIMES.outages)
def test_a_job_that_runs_starts_or_ends_in_an_outage_succeeds_once(
    store: stores.Sql, start: Callable[[str, str], list[Job]], seconds: int
) -> None:
    faults = (no_majority, all_paused)
    clusters = {it: store.stack.enter_context(servers.lock_cluster(3)) for it in faults}

    def start_all(case: str) -> list[Job]:
        names = {f"{it.__name__}-{case}": clusters[it].endpoints for it in faults}
        return [job for pair in names.items() for job in start(*pair)]

    running, ending = start_all("runs"), start_all("ends")
    for job in running + ending:
        job.wait_until(job.rows)

    with no_majority(clusters[no_majority]), all_paused(clusters[all_paused]):
        began = time.monotonic()
        for job in ending:
            job.close_input()
        for job in running:
            job.feed("middle")
        starting = start_all("starts")
        for job in starting:
            job.close_input()
            job.wait_until(lambda it=job: "calling" in it.log.read_text())
        sleep_until(began + min(seconds, TIMES.lease))
        for job in running:
            job.feed("last")
        sleep_until(began + seconds)
        for job in running if seconds > TIMES.lease else []:
            assert "last" not in job.parts(), f"it worked without a lease: {job}"
        assert not any(job.rows() for job in starting)
    print(f"the outage has lasted {time.monotonic() - began:.1f} s")

    for job in running:
        job.close_input()
    jobs = running + ending + starting
    assert not [job for job in jobs if job.process.wait(TIMEOUT) != 0]
    runs: dict[str, Any] = {}
    for cluster in clusters.values():
        runs |= listing(cluster, "marks", "--jobs")
    for job in jobs:
        run = runs[job.name]
        assert (run["outcome"], run["marked"]) == ("succeeded", True), job
        parts = ["first", "last", "middle"] if job in running else ["first"]
        assert sorted(job.rows()) == [(part, run["token"]) for part in parts], job


def test_a_rival_gets_the_lock_of_a_host_that_is_cut_off_or_dead(
    store: stores.Sql, start: Callable[[str, str], list[Job]]
) -> None:
    cluster = store.stack.enter_context(servers.lock_cluster(3))
    link = Link(cluster, store.stack)
    cut, dead = start("cut", link.endpoints), start("dead", link.endpoints)
    rivals = {}
    for job in cut + dead:
        job.wait_until(job.rows)
        # A rival writes nothing, so no fence hides a write of the job.
        run = ["lockctl", "run", "--config=/dev/null", job.name, "--", "date", "+%s.%N"]
        variables = clean_environment(LOCK_ENDPOINTS=cluster.endpoints)
        rival = subprocess.Popen(run, env=variables, stdout=subprocess.PIPE)
        store.stack.callback(rival.kill)
        rivals[job] = rival

    def all_wait() -> bool:
        return all(lock["waiters"] for lock in listing(cluster, "locks").values())

    until(all_wait, "the rivals")
    link.is_up.clear()
    began, began_by_day = time.monotonic(), time.time()
    for job in dead:
        job.process.kill()

    for job, rival in rivals.items():
        waited = float(rival.communicate(timeout=TIMEOUT)[0]) - began_by_day
        print(f"{job.name}: the rival has the lock after {waited:.1f} s")
        # This is the guarantee for a holder without the option.
        assert 0 < waited < 1.1 * TIMES.lease + TIMES.slack, job
        job.feed("late")
    sleep_until(began + TIMES.cut)
    assert not [job for job in cut if job.process.poll() is not None]
    link.is_up.set()

    assert not [job for job in cut if job.process.wait(TIMEOUT) != LOST]
    runs = listing(cluster, "marks", "--jobs")
    for job in cut + dead:
        assert job.parts() == ["first"], job
        assert runs[job.name]["outcome"] == "lost", job
