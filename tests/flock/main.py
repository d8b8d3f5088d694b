"""Compares each script under flock and under lockctl run, in each setting and with each ending."""

import argparse
import itertools
import multiprocessing
import sys
import time

import fixtures
import trial
from differences import expected
from scripts import SCRIPTS, Script
from trial import Case

ENDINGS = ["success", "failure", "Ctrl-C", "SIGTERM to the process", "SIGTERM to the group"]
# Most trials wait for most of their time.
TRIALS_AT_ONCE = 16


def cases(script: Script, is_short: bool) -> list[Case]:
    """The short form has each ending of each script, in one setting."""
    found = []
    for ending in ENDINGS:
        settings = list(
            itertools.product(["bash", "dash"], ["terminal", "redirected" if ending == "Ctrl-C" else "none"])
        )
        if is_short:
            settings = [settings[SCRIPTS.index(script) % len(settings)]]
        found += [Case(script, shell, terminal, ending) for shell, terminal in settings]
    return found


def compare(all_cases: list[Case]) -> int:
    """Prints the cases that differ, and returns their number."""
    failed = 0
    with multiprocessing.get_context("fork").Pool(TRIALS_AT_ONCE, maxtasksperchild=1) as pool:
        # This order spreads the trials of a script that needs much CPU time.
        order = sorted(all_cases, key=lambda it: (it.shell, it.terminal, it.ending))
        trials = {it: pool.apply_async(trial.run, it) for it in itertools.product(order, ["flock", "lockctl"])}
        for case in all_cases:
            try:
                wanted, got = expected(case, lambda it: trials[it, "flock"].get()), trials[case, "lockctl"].get()
                assert got == wanted, f"\n  wanted {wanted}\n  got    {got}\n  output {got.output}"
            except AssertionError as error:
                failed += 1
                print(f"FAILED {case}: {error}", flush=True)
        pool.close()
        pool.join()
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--short", action="store_true", help="use one setting for each script")
    parser.add_argument("--rounds", type=int, default=1, help="repeat the comparison, until a round fails")
    parser.add_argument("names", nargs="*", default=[""], help="parts of the names of scripts")
    options = parser.parse_args()
    scripts = [it for it in SCRIPTS if any(name in it.name for name in options.names)]
    if not scripts:
        parser.error("no script has such a name")
    with fixtures.prepared():
        all_cases = []
        for script in scripts:
            if missing := [it for it in ["flock", "dash", *script.needs.split()] if not fixtures.has(it)]:
                print(f"SKIPPED: the script '{script.name}' (no {missing[0]})")
            else:
                all_cases += cases(script, options.short)
        for _ in range(options.rounds):
            began = time.monotonic()
            failed = compare(all_cases)
            print(f"{len(all_cases) - failed} passed, {failed} failed in {time.monotonic() - began:.0f} s", flush=True)
            if failed:
                return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
