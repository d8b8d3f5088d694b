"""The cases of `bench/run network`. feature_workers.py describes their steps."""

from dataclasses import dataclass

from feature_workers import LIBRARIES, OURS

PEERS = ("etcd", "zookeeper", "valkey")
ALL = (*OURS, *PEERS)
# Redlock has no queue, so its waiters poll.
QUEUEING = ("etcd", "zookeeper")


@dataclass(frozen=True)
class Case:
    title: str
    step: str
    interfaces: tuple[str, ...] = OURS
    size: int = 1
    # Whether each step uses a fresh lock name, so that nothing is cached.
    new_names: bool = False
    # A step that another client of the same service runs first.
    helper: str = ""
    # Number of processes that repeat the step together. The result is per step.
    processes: int = 1
    # Whether the steps leave locks, sessions or processes behind.
    keeps: bool = False


CASES = {
    "acquire": Case("acquire a new name", "hold", ALL, new_names=True, keeps=True),
    "release": Case("acquire and release a new name", "lock", ALL, new_names=True),
    "again": Case("the same with one name, uncached", "again", ALL),
    "shared": Case("the same with a shared lock", "shared"),
    "set": Case("acquire and release two locks", "set", size=2, new_names=True),
    "permit": Case("acquire and release a permit", "permit"),
    "hand-over": Case(
        "two processes take turns", "again", (*OURS, *QUEUEING), processes=2
    ),
    "eight": Case(
        "eight processes take turns", "again", ("go", *QUEUEING), processes=8
    ),
    "busy": Case("try a busy lock", "busy", (*OURS, "etcd", "valkey"), helper="hold"),
    "run": Case("run an empty job", "once", new_names=True),
    "start": Case(
        "start a job's command", "start-job", ("lockctl",), new_names=True, keeps=True
    ),
    "done": Case("skip a job that is done", "skip", helper="once"),
    "crowd": Case(
        "50 clients do that at once", "crowd-skip", ("go",), size=50, helper="once"
    ),
    "running": Case("skip a job that is running", "skip", helper="start-job"),
    "connect": Case(
        "connect and acquire",
        "connect-hold",
        (*LIBRARIES, *PEERS),
        new_names=True,
        keeps=True,
    ),
    "inspect": Case("inspect a lock", "inspect", (*OURS, "etcd"), helper="hold"),
    "why": Case("explain a wait", "why", ("lockctl",), helper="block"),
    "fence": Case("fenced write in a new process", "fence", (*LIBRARIES, "postgresql")),
}
