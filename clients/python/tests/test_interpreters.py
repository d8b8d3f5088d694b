"""Several interpreters in one process, as under mod_wsgi."""

from collections.abc import Callable

import pytest
from support import Script

# The interpreter shares the GIL, like those of mod_wsgi, and ends after the code.
RUN = """
from _testcapi import run_in_subinterp
def run(code):
    assert run_in_subinterp(f"NAME = {NAME!r}\\n{code}") == 0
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
# The real greenlet does not support several interpreters in every version.
FIND_GREENLET = """
import sys, types, plumeria
sys.modules["greenlet"] = types.SimpleNamespace(getcurrent=lambda: print("asked"))
with plumeria.Client() as client, client.rlock(NAME):
    pass
"""


def test_each_interpreter_catches_its_errors(script: Callable[[str], Script]) -> None:
    pytest.importorskip("_testcapi")
    program = script(RUN + f"run({CATCH_ERRORS!r})\n" * 2 + CATCH_ERRORS)
    assert program.finish() == ["caught"] * 3


def test_an_interpreter_finds_its_own_modules(script: Callable[[str], Script]) -> None:
    pytest.importorskip("_testcapi")
    assert "asked" in script(f"{RUN}run({FIND_GREENLET!r})").finish()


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
