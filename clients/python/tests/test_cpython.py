"""CPython's own tests of threading.Lock and threading.RLock, with our locks."""

import unittest
import uuid

import pytest

import plumeria

try:
    from test import lock_tests
except ImportError:
    lock_tests = None

# These use private methods, which only threading.Condition and os.fork call.
EXCLUDED = {
    "test_at_fork_reinit": "the private method _at_fork_reinit",
    "test_release_save_unacquired": "the private method _release_save",
    "test_recursion_count": "the private method _recursion_count",
    "test__is_owned": "the private method _is_owned",
}


def cases():
    if lock_tests is None:
        reason = "Python's package `test` is missing; Debian has libpython3-testsuite"
        yield pytest.param(None, None, None, marks=pytest.mark.skip(reason=reason))
        return
    for method, suite in [
        ("lock", lock_tests.LockTests),
        ("rlock", lock_tests.RLockTests),
    ]:
        for test in unittest.TestLoader().getTestCaseNames(suite):
            reason = f"excluded: {test} needs {EXCLUDED.get(test)}"
            skip = pytest.mark.skipif(test in EXCLUDED, reason=reason)
            yield pytest.param(method, suite, test, id=f"{method}-{test}", marks=skip)


@pytest.mark.parametrize(("method", "suite", "test"), list(cases()))
def test_cpython(method, suite, test):
    with plumeria.Client() as client:
        client.connect()
        case = suite(test)
        case.locktype = lambda: getattr(client, method)(f"cpython/{uuid.uuid4()}")
        case.debug()
