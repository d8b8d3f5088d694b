"""Runs the commands of the fault campaign and of the conformance suite.

tests/conformance/README.md describes the arguments and the commands.
"""

import contextlib
import logging
import os
import queue
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import plumeria

KINDS = {
    "timeout": plumeria.LockTimeout,
    "unavailable": plumeria.Unavailable,
    "lost": plumeria.LockLost,
    "closed": plumeria.Closed,
}

# Maps each id to its acquisition and the function that releases it.
uses: dict[str, tuple[plumeria.Held | plumeria.Permit, Callable[[], None]]] = {}
# Passes commands to the critical sections of `enter` and `job`, keyed by id.
entered: dict[str, queue.SimpleQueue[str]] = {}
settings = dict(pair.split("=", 1) for pair in sys.argv[4:])
losses: list[plumeria.LockLost] = []
output = threading.Lock()
heard: list[str] = []
has_failed = threading.Event()


def make_client(endpoints: str, name: str, lease_ms: str) -> plumeria.Client:
    def hook(revocation: plumeria.Revocation) -> None:
        with open(settings["hook"], "a") as file:
            print(revocation.name, file=file)

    return plumeria.Client(
        None if endpoints == "-" else endpoints,
        name=name,
        lease=int(lease_ms) / 1000,
        lock_delay=seconds(settings.get("lock_delay_ms", "-1")),
        connect_timeout=seconds(settings.get("connect_timeout_ms", "-1")),
        cache=settings["cache"] == "true" if "cache" in settings else None,
        on_revoke=hook if "hook" in settings else None,
        on_session_lost=losses.append,
        listener=listen if "listener" in settings else None,
    )


def listen(event: plumeria.UseEvent | plumeria.StateEvent) -> None:
    is_faulty = settings["listener"] == "faulty"
    if is_faulty and not has_failed.is_set():
        has_failed.set()
        raise ValueError("a faulty listener")
    if isinstance(event, plumeria.StateEvent):
        heard.append(f"state:{event.change}")
    else:
        times = f"{int(event.wait * 1000)}:{int(event.hold * 1000)}"
        heard.append(f"{event.kind}:{event.name}:{event.outcome}:{times}")
    if is_faulty:
        threading.Event().wait()


def seconds(time_ms: str) -> float | None:
    return None if time_ms == "-1" else int(time_ms) / 1000


def options() -> dict[str, Any]:
    """The options for every acquisition."""
    grace_ms = int(settings.get("grace_ms", "0"))
    return {"outage_grace": grace_ms / 1000} if grace_ms else {}


def grace(_key: str, grace_ms: str) -> str:
    settings["grace_ms"] = grace_ms
    return "set"


def say(key: str, answer: str) -> None:
    with output:
        print(key, *answer.split(), flush=True)


def take(key: str, lock: plumeria.Lock) -> str:
    if not lock.acquire():
        return "timeout"
    uses[key] = (lock.held, lock.release)
    return f"granted {lock.held.token}"


def acquire(key: str, name: str, mode: str, timeout_ms: str) -> str:
    shared = mode == "shared"
    return take(
        key, client.lock(name, shared=shared, timeout=seconds(timeout_ms), **options())
    )


def hold(key: str, name: str, max_hold_ms: str) -> str:
    return take(key, client.lock(name, max_hold=seconds(max_hold_ms), **options()))


def acquire_all(key: str, timeout_ms: str, *names: str) -> str:
    stack = contextlib.ExitStack()
    locks = stack.enter_context(
        client.lock_all(names, timeout=seconds(timeout_ms), **options())
    )
    uses[key] = (locks[names[0]], stack.close)
    return "granted " + " ".join(str(locks[name].token) for name in names)


def permit(key: str, name: str, limit: str, weight: str, timeout_ms: str) -> str:
    semaphore = client.semaphore(name, int(limit), weight=int(weight), **options())
    if not semaphore.acquire(timeout=seconds(timeout_ms)):
        return "timeout"
    uses[key] = (semaphore.held, semaphore.release)
    return f"granted {semaphore.held.token} {semaphore.held.slot}"


def valid(key: str) -> str:
    return f"valid {int(uses[key][0].valid_for * 1000)}"


def has_signalled(key: str) -> str:
    return f"signal {uses[key][0].wait_lost(0)}".lower()


def confirm(key: str) -> str:
    uses[key][0].confirm()
    return "confirmed"


def finish(key: str) -> str:
    uses.pop(key)[1]()
    return "finished"


def release(key: str) -> str:
    with contextlib.suppress(plumeria.LockLost):
        uses.pop(key)[1]()
    return "released"


def transfer(key: str, within_ms: str) -> str:
    held = uses[key][0]
    assert isinstance(held, plumeria.Held)
    return f"ticket {held.transfer(within=int(within_ms) / 1000)}"


def claim(key: str, ticket_hex: str) -> str:
    return take(key, client.claim(bytes.fromhex(ticket_hex).decode(), **options()))


def with_ticket(key: str, name: str, timeout_ms: str, ticket: str) -> str:
    lock = client.lock(name, ticket=ticket, timeout=seconds(timeout_ms), **options())
    answer = take(key, lock)
    return f"{answer} {str(lock.held.claimed).lower()}" if lock.held else answer


def cancel(_key: str, ticket: str) -> str:
    return f"cancelled {str(client.cancel_ticket(ticket)).lower()}"


def once(_key: str, name: str, period_ms: str) -> str:
    runs: list[plumeria.Run] = []
    try:
        client.run_once(name, runs.append, period=int(period_ms) / 1000, **options())
    except plumeria.LockLost:
        if not runs:
            raise
    if not runs:
        return "skipped"
    return f"started {round(runs[0].period_start.timestamp() * 1000)}"


def use(_key: str, name: str, count: str, form: str) -> str:
    lock, words = client.lock(name, **options()), ["used"]
    for _ in range(int(count)):
        with lock as held:
            if form == "token":
                words.append(str(held.token))
    return " ".join(words)


def last(key: str, name: str, count: str) -> str:
    answer = use(key, name, count, "blind")
    os.kill(os.getpid(), signal.SIGKILL)
    return answer


def block(key: str, name: str, stop_ms: str) -> None:
    with contextlib.suppress(plumeria.LockLost), client.lock(name, **options()) as held:
        say(key, "entered")
        held.wait_lost()
        time.sleep(int(stop_ms) / 1000)
        say(key, "left")


def enter(key: str, name: str, mode: str, timeout_ms: str, hold_ms: str = "-1") -> str:
    timeout, hold = seconds(timeout_ms), seconds(hold_ms)
    lock = client.lock(
        name, shared=mode == "shared", timeout=timeout, max_hold=hold, **options()
    )

    def run(work: Callable[[plumeria.Held], None]) -> None:
        with lock as held:
            work(held)

    return run_section(key, run)


def job(key: str, name: str, period_ms: str) -> str:
    period = int(period_ms) / 1000
    return run_section(
        key,
        lambda work: client.run_once(
            name, work, period=period, retry=True, **options()
        ),
    )


def run_section(
    key: str, run: Callable[[Callable[[plumeria.Held], None]], object]
) -> str:
    """Has `run` start a critical section, which executes commands until `release` or
    `finish`.
    """
    command = None

    def work(held: plumeria.Held) -> None:
        nonlocal command
        uses[key] = (held, lambda: None)
        entered[key] = queue.SimpleQueue()
        say(key, f"granted {held.token}")
        while (command := entered[key].get()) not in ("release", "finish"):
            if command == "valid":
                say(key, valid(key))
            else:
                with client.lock(held.name, **options()) as inner:
                    say(key, f"nested {inner.token}")

    try:
        run(work)
    except plumeria.LockLost:
        if command in (None, "finish"):
            raise
    if command is None:
        return "skipped"
    return "finished" if command == "finish" else "released"


def late(_key: str, name: str, count: str) -> str:
    lock, ended = client.lock(name, **options()), []
    for _ in range(int(count)):
        with lock as held:
            ended.append(held)
    answer = f"used {ended[-2].token} {ended[-1].token}"
    with lock as held:
        return f"{answer} {held.token}"


def throw(_key: str, name: str) -> str:
    with contextlib.suppress(MemoryError), client.lock(name, **options()):
        raise MemoryError
    return "thrown"


def watch(_key: str, name: str, form: str) -> str:
    events = client.watch(name, prefix=form == "prefix")
    next(event for event in events if event.kind == "state")
    held = [lock.name for lock in events.locks.values() if lock.holders]
    return " ".join(["watching", *sorted(held)])


def state(_key: str) -> str:
    return f"state {client.state} {len(losses)}"


def close(_key: str) -> str:
    client.close()
    return "closed"


COMMANDS: dict[str, Callable[..., str | None]] = {
    "acquire": acquire,
    "all": acquire_all,
    "hold": hold,
    "permit": permit,
    "valid": valid,
    "signal": has_signalled,
    "confirm": confirm,
    "grace": grace,
    "release": release,
    "finish": finish,
    "transfer": transfer,
    "claim": claim,
    "ticket": with_ticket,
    "cancel": cancel,
    "once": once,
    "job": job,
    "use": use,
    "last": last,
    "block": block,
    "enter": enter,
    "late": late,
    "throw": throw,
    "watch": watch,
    "state": state,
    "events": lambda _key: " ".join(["events", *heard]),
    "close": close,
}


def describe(error: Exception) -> str:
    if isinstance(error, plumeria.TicketSpent):
        return "spent"
    if isinstance(error, plumeria.TransferUnknown):
        return f"unknown {error.ticket} {error!r}"
    kinds = "+".join(word for word, kind in KINDS.items() if isinstance(error, kind))
    if kinds == "timeout":
        return kinds
    return f"lost {kinds} {error}" if kinds else f"error {error!r}"


def serve(command: str, key: str, *words: str) -> None:
    if key in entered and command not in ("transfer", "signal", "confirm"):
        entered[key].put(command)
        return
    try:
        answer = COMMANDS[command](key, *words)
    except Exception as error:
        answer = describe(error)
    if answer is not None:
        say(key, answer)


logging.basicConfig(level=logging.INFO)
try:
    client = make_client(*sys.argv[1:4])
except plumeria.InvalidArgument as error:
    say("0", f"invalid {error}")
    sys.exit(2)
for line in sys.stdin:
    threading.Thread(target=serve, args=line.split(), daemon=True).start()
with output:
    with contextlib.suppress(plumeria.PlumeriaError):
        client.close()
    # Pending commands must not send any more replies.
    os._exit(0)
