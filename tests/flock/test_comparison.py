"""Compares each script under flock and under lockctl run, in each setting and with each ending."""

import itertools
import multiprocessing
import signal

import pytest

import setting
import trial
from differences import expected, flags, references
from scripts import SCRIPTS, Script
from trial import Case

ENDINGS = ["success", "failure", "Ctrl-C", "SIGTERM to the process", "SIGTERM to the group"]
# Most trials spend most of their time waiting.
TRIALS_AT_ONCE = 16


def cases(script: Script, is_short: bool) -> list[Case]:
    """The short run covers every ending of every script, but in only one setting."""
    found = []
    for ending in ENDINGS:
        settings = list(
            itertools.product(["bash", "dash"], ["terminal", "redirected" if ending == "Ctrl-C" else "none"])
        )
        if is_short:
            settings = [settings[SCRIPTS.index(script) % len(settings)]]
        found += [Case(script, shell, terminal, ending) for shell, terminal in settings]
    return found


def missing_programs(script: Script) -> list[str]:
    return [it for it in ["flock", "dash", *script.needs.split()] if not setting.has(it)]


def pytest_generate_tests(metafunc):
    options = metafunc.config.option
    all_cases = [case for script in SCRIPTS for case in cases(script, options.short)]
    # This order spreads out the trials of a CPU-heavy script.
    all_cases.sort(key=lambda it: (it.shell, it.terminal, it.ending))
    metafunc.parametrize("round_number", range(1, options.rounds + 1))
    metafunc.parametrize("case", all_cases, ids=str)


def die_by_sigterm() -> None:
    """The pool terminates its processes with this signal. The main process's handler would make them hang."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


@pytest.fixture(scope="module")
def trials(request):
    """Starts the trials of all selected tests, side by side. Maps the round, case and program to a future result."""
    new_pool = multiprocessing.get_context("fork").Pool
    with setting.prepared(), new_pool(TRIALS_AT_ONCE, initializer=die_by_sigterm, maxtasksperchild=1) as pool:
        started = {}
        for test in request.session.items:
            if test.module is not request.module:
                continue
            round_number, case = test.callspec.params["round_number"], test.callspec.params["case"]
            if missing_programs(case.script):
                continue
            needed = [(it, "flock") for it in references(case)] + [(case, "lockctl")]
            for arguments in needed:
                if (round_number, *arguments) not in started:
                    started[(round_number, *arguments)] = pool.apply_async(trial.run, (*arguments, flags(case)))
        yield started


def test_a_script_behaves_as_it_does_under_flock(trials, round_number, case):
    if missing := missing_programs(case.script):
        pytest.skip(f"no {missing[0]}")
    wanted = expected(case, lambda it: trials[round_number, it, "flock"].get())
    got = trials[round_number, case, "lockctl"].get()
    assert got == wanted, got.output
