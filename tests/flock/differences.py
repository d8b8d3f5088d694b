"""The intended differences that the scripts show.

docs/guides/coming-from-flock.md lists the common ones for users, and docs/reference/lockctl.md the others.
"""

from collections.abc import Callable
from dataclasses import replace

from trial import Case, Observed


def references(case: Case) -> list[Case]:
    """The cases whose flock results are needed by `expected`."""
    if case.ending == "SIGTERM to the process":
        return [case, replace(case, ending="SIGTERM to the group")]
    return [case]


def flags(case: Case) -> str:
    """The `lockctl run` flags that keep the script from waiting."""
    # SIGTERM reaches only the script, whose trap would wait for the current step.
    if case.script.handles_signals_with is not None and case.ending.startswith("SIGTERM"):
        return "--signal-group"
    # After a success, lockctl would wait an hour for the leftovers.
    if case.script.leftovers and case.ending == "success":
        return "--linger 1s"
    return ""


def expected(case: Case, under_flock: Callable[[Case], Observed]) -> Observed:
    """What the script must do under lockctl."""
    script, it = case.script, under_flock(case)
    is_signalled = case.ending not in ("success", "failure")
    assert case.ending != "success" or it.status == 0, f"the script fails under flock: {it.output}"
    assert it.survivors >= set(script.daemons.split()), f"the script has not started its daemons: {it.output}"

    # flock dies alone, and its script keeps the lock. Only lockctl can renew its lease, so it forwards the signal.
    if case.ending == "SIGTERM to the process":
        it = replace(under_flock(replace(case, ending="SIGTERM to the group")), status=it.status)

    # flock is killed by a signal immediately, whereas lockctl must stay until the script exits, and reports how it
    # exited. bash continues after any program that handled Ctrl-C. dash never sees a Ctrl-C that the script has turned
    # into a success, as psql does after cancelling a query.
    if (status := script.handles_signals_with) is not None:
        goes_on = case.shell == "bash" or (status, case.terminal) == (0, "terminal")
        if case.ending == "SIGTERM to the process" or case.ending == "Ctrl-C" and goes_on:
            it = replace(it, status=status)
    elif (case.shell, case.ending) == ("bash", "Ctrl-C") and script.program_handles_signals_with is not None:
        it = replace(it, status=script.program_handles_signals_with)

    # Apart from daemons, no process runs after the release. Under flock, such a process would keep the lock.
    it = replace(it, survivors=it.survivors - set(script.leftovers.split()))
    if script.has_own_group and is_signalled:
        it = replace(it, files={"step": "cleaned up\n"}, signals={"step": "SIGTERM\n"})

    # After `timeout su -c WORKER`, the worker looks like a daemon. It must not keep running without the lock.
    if script.fails_by_abort and case.ending == "failure":
        it = replace(it, survivors=set())
    return it
