"""The benchmark cases. docs/reference/performance.md explains the methods."""

import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from clusters import Cluster, Etcd, Plumeria, Valkey, ZooKeeper
from workers import Load, Values, Workers

PARTS = ("server", "libraries", "cached", "services", "failover", "former")
OURS, SECURE, ETCD, ZOOKEEPER = "Plumeria", "Plumeria, TLS", "etcd", "ZooKeeper"
SAFE, REPLICAS, ALONE = "Valkey, durable", "Valkey, replicas", "Valkey alone"
FORMER, FORMER_SECURE = "former", "former, TLS"
MINIMAL, SINGLE = "minimal client", "one new name at a time"
KILLED, HUNG = "the primary is killed", "the primary hangs"
LOCKCTL, TEAMS = "lockctl bench", "a quiet team beside a greedy one"
# Each language's worker is named after it, in lower case.
LIBRARIES = {
    "Python": "Python, 32 processes (redis-py)",
    "Node": "Node, 32 processes (node-redlock)",
    "Go": "Go, 128 goroutines (redsync)",
    "Java": "Java, 128 threads (Redisson)",
    "Rust": "Rust, 128 tasks (rslock)",
}

New = Callable[[], Cluster]
# Measures one round.
Trial = Callable[[], Values]
# Starts what a trial needs, and registers its cleanup on the stack.
Setup = Callable[[ExitStack], Trial]


@dataclass(frozen=True)
class Row:
    """Setups that are measured in turn. The first one is Plumeria."""

    name: str
    columns: dict[str, Setup]
    # The number of rounds if all differences are large, and if any is small.
    rounds: tuple[int, int] = (5, 11)


@dataclass(frozen=True)
class Cases:
    """Each part has a method of the same name that returns its rows."""

    programs: Path
    peers: Path
    data: Path
    former_programs: Path | None
    is_quick: bool

    @property
    def seconds(self) -> float:
        """Length of one round."""
        return 0.1 if self.is_quick else 1

    def server(self) -> Iterator[Row]:
        clusters = self.systems_with_valkey("waits")
        if former := self.former_programs:
            clusters[FORMER] = partial(Plumeria, self.data, former)
            clusters[FORMER_SECURE] = partial(Plumeria, self.data, former, True)
        load = Load(self.programs / "rust", "minimal", 128)
        columns = {name: self.loaded(new, load) for name, new in clusters.items()}
        yield Row(MINIMAL, columns, (11, 11))

    def libraries(self) -> Iterator[Row]:
        for language, name in LIBRARIES.items():
            shape = (1, 32) if language in ("Python", "Node") else (128, 1)
            load = Load(self.programs / language.lower(), "new", *shape)
            safe = "waits" if language in ("Python", "Java") else "redlock"
            # These runtimes need a warm-up for their JIT compilers.
            warm_up = {"Java": 15, "Node": 12}.get(language, 1)
            clusters = self.systems_with_valkey(safe).items()
            yield Row(name, {c: self.loaded(new, load, warm_up) for c, new in clusters})

    def cached(self) -> Iterator[Row]:
        for language in LIBRARIES:
            load = Load(self.programs / language.lower(), "cached")
            yield Row(language, {OURS: self.loaded(self.ours, load, 2)}, (3, 3))

    def services(self) -> Iterator[Row]:
        go = self.programs / "go"
        clusters = self.consensus_systems() | {
            SAFE: partial(Valkey, self.data, self.peers, "redlock"),
            ALONE: partial(Valkey, self.data, self.peers, "alone"),
        }
        loads = {
            SINGLE: Load(go, "new"),
            "one process repeats a name, uncached": Load(go, "fenced"),
            "8 processes want one name": Load(go, "fenced", processes=8),
            "32 processes with new names": Load(go, "new", processes=32),
            "32 processes share 10,000 names": Load(go, "moving", processes=32),
        }
        with ExitStack() as stack:
            running = {c: stack.enter_context(new()) for c, new in clusters.items()}
            # Give ZooKeeper's JVM time to compile its code.
            self.warm(running[ZOOKEEPER], Load(go, "new", 16), 20, stack)
            for name, load in loads.items():
                setups = {c: partial(self.briefly, r, load) for c, r in running.items()}
                yield Row(name, {**setups})

    def failover(self) -> Iterator[Row]:
        def fail(new: New, how: signal.Signals, work: str) -> Values:
            with ExitStack() as stack:
                load = Load(self.programs / "go", work)
                workers = Workers(stack, stack.enter_context(new()), load)
                return workers.fail_primary(how)

        everyone = self.consensus_systems().items()
        for name, how, work in (
            (KILLED, signal.SIGKILL, "failover"),
            (HUNG, signal.SIGSTOP, "failover"),
            (f"{HUNG}, queued waiter", signal.SIGSTOP, "waiter"),
            (f"{HUNG}, lock that an idle client caches", signal.SIGSTOP, "revoke"),
        ):
            # Only Plumeria caches locks.
            able = [(c, new) for c, new in everyone if c == OURS or work != "revoke"]
            columns = {
                c: cluster_per_trial(partial(fail, new, how, work)) for c, new in able
            }
            yield Row(name, columns, (3, 3))

    def former(self) -> Iterator[Row]:
        if self.former_programs:
            versions = {OURS: self.programs, FORMER: self.former_programs}.items()
            trials = {
                c: cluster_per_trial(partial(self.lockctl, dir)) for c, dir in versions
            }
            yield Row(LOCKCTL, trials, (11, 11))
            teams: dict[str, Setup] = {c: partial(self.teams, d) for c, d in versions}
            yield Row(TEAMS, teams, (11, 11))

    def ours(self, secure: bool = False) -> Cluster:
        return Plumeria(self.data, self.programs, secure)

    def systems_with_valkey(self, safe: str) -> dict[str, New]:
        valkey = partial(Valkey, self.data, self.peers)
        return {
            OURS: self.ours,
            SECURE: partial(self.ours, True),
            SAFE: partial(valkey, safe),
            REPLICAS: partial(valkey, "replicas"),
            ALONE: partial(valkey, "alone"),
        }

    def consensus_systems(self) -> dict[str, New]:
        return {
            OURS: self.ours,
            ETCD: partial(Etcd, self.data, self.peers),
            ZOOKEEPER: partial(ZooKeeper, self.data, self.peers),
        }

    def loaded(self, new: New, load: Load, warm_up: float = 1) -> Setup:
        def setup(stack: ExitStack) -> Trial:
            workers = self.warm(stack.enter_context(new()), load, warm_up, stack)
            return partial(workers.measure, self.seconds)

        return setup

    def briefly(self, cluster: Cluster, load: Load, stack: ExitStack) -> Trial:
        return partial(self.warm(cluster, load, 0.5, stack).measure, self.seconds / 2)

    def warm(self, on: Cluster, load: Load, rounds: float, stack: ExitStack) -> Workers:
        if self.is_quick:
            load = replace(
                load, tasks=min(load.tasks, 4), processes=min(load.processes, 2)
            )
        workers = Workers(stack, on, load)
        workers.measure((1 if self.is_quick else rounds) * self.seconds)
        workers.steps_us.clear()
        return workers

    def lockctl(self, programs: Path) -> Values:
        """Each version is measured with its own client here."""
        cluster = Plumeria(self.data, programs)
        with cluster:
            ended = cluster.lockctl("bench", f"--duration={self.seconds * 300:.0f}ms")
        if ended.returncode:
            raise RuntimeError(f"lockctl bench has failed: {ended.stderr}")
        figures = json.loads(ended.stdout)
        return {
            "rate": figures["hand_overs_per_s"],
            "acquire_us": figures["uncached_us"]["p50"],
        }

    def teams(self, programs: Path, stack: ExitStack) -> Trial:
        cluster = stack.enter_context(Plumeria(self.data, programs, True))
        rust = self.programs / "rust"
        quiet = self.warm(cluster, Load(rust, "new"), 1, stack)
        greedy = self.warm(
            cluster, Load(rust, "greedy", 128, identity="greedy"), 1, stack
        )

        def trial() -> Values:
            greedy.begin(1.4 * self.seconds)
            time.sleep(0.3 * self.seconds)
            values = quiet.measure(self.seconds)
            return {"rate": values["rate"], "greedy_calls": greedy.end()}

        return trial


def cluster_per_trial(trial: Trial) -> Setup:
    """The setup for a trial that starts its own cluster."""
    return lambda _: trial
