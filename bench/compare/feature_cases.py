"""The cases of `bench/run features`."""

from dataclasses import dataclass

from feature_workers import LIBRARIES, OURS, PEERS

ETCD = (*OURS, "etcd")
POSTGRESQL = (*OURS, "postgresql")
BOTH = (*OURS, "etcd", "postgresql")
# lockctl watches one name per process, and the HTTP service allows 100 streams.
WATCHES_MAX = {"lockctl": 1, "http": 100}


@dataclass(frozen=True)
class Case:
    # The row's heading, with {} as a placeholder for the size.
    title: str
    step: str
    interfaces: tuple[str, ...] = OURS
    sizes: tuple[int, ...] = (1,)
    # Whether the result is the time of a step divided by the size.
    per_element: bool = False
    # Whether each step uses a fresh lock name, so that nothing is cached.
    new_names: bool = False
    # A step that another client with the same interface runs first.
    holder: str = ""
    # A step that the helper runs first, once for all interfaces of a service.
    helper: str = ""
    # A step that a third client repeats during the measurement, unless the size is 0.
    rival: str = ""


CASES = {
    "plain": Case(
        "acquire and release a lock", "lock", (*OURS, *PEERS), new_names=True
    ),
    "shared": Case("the same with a shared lock", "shared", POSTGRESQL, new_names=True),
    "try-free": Case("try a free lock", "try", BOTH, new_names=True),
    "try-busy": Case("try a busy lock without a pause", "busy", BOTH, holder="hold"),
    "try-writer": Case(
        "shared lock, with exclusive tries from other clients: {}",
        "shared",
        POSTGRESQL,
        (0, 1),
        holder="hold-shared",
        rival="busy",
    ),
    "semaphore": Case(
        "permit, while {} others are held",
        "permit",
        sizes=(10, 1000),
        helper="fill-permits",
    ),
    "semaphore-tasks": Case(
        "{} tasks try a semaphore, per task",
        "permits",
        LIBRARIES,
        (100, 10_000),
        per_element=True,
    ),
    "set": Case(
        "lock set of {}, per lock",
        "set",
        POSTGRESQL,
        (2, 64),
        per_element=True,
        new_names=True,
    ),
    "any": Case("any one of {} locks", "any", ("lockctl",), (2, 64), new_names=True),
    "leader": Case(
        "acquire, publish a value and release", "lead", ETCD, new_names=True
    ),
    "once": Case("run an empty job", "once", new_names=True),
    "once-running": Case("skip a running job", "skip", helper="start-job"),
    "reservation": Case(
        "reserve a lock and release it", "reserve", ("http", "lockctl"), new_names=True
    ),
    "transfer": Case("acquire, transfer and claim", "transfer", new_names=True),
    "fence": Case(
        "fenced write under a lock set of {}, per lock",
        "fence",
        (*LIBRARIES, "postgresql"),
        (1, 64),
        per_element=True,
    ),
    "connect": Case(
        "connect and close", "connect", (*LIBRARIES, "http", "etcd", "postgresql")
    ),
    "inspect": Case("inspect a lock", "inspect", ETCD, holder="hold"),
    "cpu": Case(
        "CPU time of a run, beside {} idle processes", "cpu", ("lockctl",), (0, 3000)
    ),
    # These cases come last, because the servers have to clean up after them.
    "list": Case(
        "list {} locks, per lock",
        "list",
        BOTH,
        (100, 10_000),
        per_element=True,
        helper="fill",
    ),
    "watches": Case(
        "delay of a watch, with {} open (99th percentile)",
        "watch",
        ETCD,
        (1, 100, 10_000),
    ),
    "waiters": Case(
        "delay of a watch on a lock with {} waiters (median)",
        "watch",
        OURS,
        (10, 1000),
        helper="queue",
    ),
}
