"""Several interpreters in one process, as under mod_wsgi."""

import subprocess
import sys
from collections.abc import Callable

import pytest
from support import TIMEOUT, Script

# The interpreter shares the GIL, as mod_wsgi's do, and shuts down after running the
# code.
RUN = """
from _testcapi import run_in_subinterp
def run(code):
    assert run_in_subinterp(f"NAME = 'interpreters'\\n{code}") == 0
"""
CATCH_ERRORS = """
import plumeria
with plumeria.Client() as client:
    try:
        with client.lock(NAME + "/lost", max_hold=0.2) as held:
            held.wait_lost()
            try:
                held.confirm()
            except plumeria.LockLost as error:
                first = error
                raise
    except plumeria.LockLost as error:
        assert error is first
    try:
        client.lock("")
    except plumeria.InvalidArgument:
        pass
    try:
        client.lock(NAME).release()
    except plumeria.NotHeld:
        pass
    try:
        with client.lock(NAME), client.lock(NAME):
            pass
    except plumeria.Deadlock:
        print("caught")
"""
IMPORT_AGAIN = """
try:
    import plumeria
except ImportError as error:
    print("WSGIApplicationGroup %{GLOBAL}" in str(error))
"""


def output_of(code: str) -> list[str]:
    """Unlike a `Script`, this process does not start by importing the library."""
    pytest.importorskip("_testcapi")
    command = [sys.executable, "-u", "-c", RUN + code]
    return subprocess.check_output(command, text=True, timeout=TIMEOUT).split()


def test_a_second_interpreter_is_rejected_and_the_first_one_goes_on() -> None:
    code = f"import plumeria\nNAME = 'main'\nrun({IMPORT_AGAIN!r})\n{CATCH_ERRORS}"
    assert output_of(code) == ["True", "caught"]


def test_a_subinterpreter_can_be_the_only_user() -> None:
    code = f"run({CATCH_ERRORS!r})\nrun({IMPORT_AGAIN!r})\n{IMPORT_AGAIN}"
    assert output_of(code) == ["caught", "True", "True"]


def test_both_copies_catch_errors_after_a_repeated_import(
    script: Callable[[str], Script],
) -> None:
    forget = """
original = plumeria
for name in [name for name in sys.modules if name.startswith("plumeria")]:
    del sys.modules[name]
"""
    with_original = CATCH_ERRORS.replace("import plumeria", "plumeria = original")
    assert script(forget + CATCH_ERRORS + with_original).finish() == ["caught"] * 2
