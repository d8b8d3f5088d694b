"""The lock tests that come with tooz, through our driver."""

import os
import unittest

import pytest
import tooz
from tooz.coordination import ToozConnectionError, get_coordinator
from tooz.tests import test_coordination

from plumeria.testing import Cluster


def lock_tests():
    names = unittest.TestLoader().getTestCaseNames(test_coordination.TestAPI)
    return [name for name in names if "lock" in name or "acquire" in name]


@pytest.fixture
def url(monkeypatch):
    monkeypatch.setenv("TOOZ_TEST_URL", f"plumeria://{os.environ['LOCK_ENDPOINTS']}")
    return os.environ["TOOZ_TEST_URL"]


@pytest.mark.parametrize("test", lock_tests())
def test_tooz(test, url):
    result = unittest.TestResult()
    test_coordination.TestAPI(test).run(result)
    for _, reason in result.skipped:
        pytest.xfail(reason)
    assert result.testsRun == 1
    assert result.wasSuccessful(), (result.errors + result.failures)[0][1]


def test_any_bytes_are_a_valid_name_and_different_bytes_are_different_locks(url):
    coordinator = get_coordinator(url + "?lease=30", b"me")
    coordinator.start()
    for name in (b"\xff\n", b"\xfe\n", b"%FF%0A"):
        assert coordinator.get_lock(name).acquire(blocking=False)
    coordinator.stop()


def test_errors_use_tooz_exception_types(url, tmp_path, monkeypatch):
    with pytest.raises(tooz.ToozError, match="no option 'least'"):
        get_coordinator(url + "?least=3", b"me")
    monkeypatch.setenv("LOCK_ENDPOINTS", f"unix:{tmp_path}/none")
    with pytest.raises(ToozConnectionError):
        get_coordinator("plumeria://?connect_timeout=0.2", b"me").start()


def test_a_timed_wait_during_an_outage_is_false_and_a_try_is_an_error():
    with Cluster() as cluster:
        coordinator = get_coordinator(f"plumeria://{cluster.endpoints[0]}", b"me")
        coordinator.start()
        cluster.stop_member(1)
        assert coordinator.get_lock(b"a").acquire(blocking=0.5) is False
        with pytest.raises(ToozConnectionError):
            coordinator.get_lock(b"a").acquire(blocking=False)
        cluster.start_member(1)
        coordinator.stop()
