"""CPython's own tests of threading.Lock and threading.RLock, with our locks."""

import glob
import unittest
import uuid

import pytest

import plumeria

try:
    import test

    # Some builds of Python, such as conda-forge's, keep only the helpers of this
    # package. The lock tests of Debian's Python work with those helpers.
    test.__path__ += glob.glob("/usr/lib/python3.*/test")
    from test import lock_tests
except ImportError:
    lock_tests = None

# Only threading.Condition and os.fork call the private methods.
EXCLUDED = {
    "test_repr_count": "the count in the repr",
    "test_at_fork_reinit": "the private method _at_fork_reinit",
    "test_release_save_unacquired": "the private method _release_save",
    "test_recursion_count": "the private method _recursion_count",
    "test__is_owned": "the private method _is_owned",
}


def cases():
    if lock_tests is None:
        reason = "no test.lock_tests; Debian has it in libpython3.*-testsuite"
        yield pytest.param(None, None, None, marks=pytest.mark.skip(reason=reason))
        return
    for method, suite in [
        ("lock", lock_tests.LockTests),
        ("rlock", lock_tests.RLockTests),
    ]:
        for name in unittest.TestLoader().getTestCaseNames(suite):
            reason = f"it needs {EXCLUDED.get(name)}"
            mark = pytest.mark.xfail(name in EXCLUDED, reason=reason, run=False)
            yield pytest.param(method, suite, name, id=f"{method}-{name}", marks=mark)


@pytest.mark.parametrize(("method", "suite", "name"), list(cases()))
def test_cpython(method, suite, name):
    with plumeria.Client() as client:
        client.connect()
        case = suite(name)
        case.locktype = lambda: getattr(client, method)(f"cpython/{uuid.uuid4()}")
        case.debug()
