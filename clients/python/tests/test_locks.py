import asyncio
import gc
import multiprocessing
import pathlib
import pickle
import subprocess
import threading
import time
import traceback
import uuid
from copy import deepcopy

import pytest
from support import BRIEF, TIMEOUT, force, in_thread, until

import plumeria


def test_a_cached_lock_keeps_its_token_until_another_client_takes_it(
    client, other, name
):
    with client.lock(name, cache=True) as first:
        assert (first.name, first.shared, first.valid) == (name, False, True)
        assert 0 < first.valid_for <= 15
    assert (first.valid, first.valid_for) == (False, 0)
    with client.lock(name, cache=True) as second:
        assert second.token == first.token
    with other.lock(name) as third:
        assert third.token > first.token


def test_try_and_timed_acquire_fail_when_the_lock_is_in_use(client, other, name):
    with client.lock(name):
        assert not other.lock(name).acquire(blocking=False)
        assert not other.lock(name).acquire(timeout=BRIEF)
        assert not other.lock(name, timeout=BRIEF).acquire()
        for timeout, cause in [(0, "in use"), (BRIEF, "within 2 s: it is in use")]:
            with pytest.raises(TimeoutError, match=f"'{name}'.*{cause}"):
                with other.lock(name, timeout=timeout):
                    pytest.fail("two holders")
        until(lambda: not client.inspect(name).waiters)


def test_shared_locks_exclude_only_exclusive_ones(client, other, name):
    with client.lock(name, shared=True), other.lock(name, shared=True) as held:
        assert held.shared
        assert not other.lock(name).acquire(blocking=False)


def test_threads_of_two_clients_lose_no_update(client, other, name):
    counter = [0]

    def add(lock):
        for _ in range(100):
            with lock:
                seen = counter[0]
                time.sleep(0)
                counter[0] = seen + 1

    locks = [client.lock(name), other.lock(name)] * 4
    for thread in [in_thread(lambda lock=lock: add(lock)) for lock in locks]:
        thread.result(TIMEOUT)
    assert counter == [800]


def test_a_lock_stays_held_when_its_objects_are_collected(other, name):
    assert plumeria.Client().lock(name).acquire()
    gc.collect()
    assert not other.lock(name).acquire(timeout=BRIEF)


def test_an_unused_client_gives_its_locks_back_when_it_is_collected(other, name):
    threads = set(threading.enumerate())
    with plumeria.Client(lease=3600, cache=True).lock(name):
        pass
    gc.collect()
    until(lambda: set(threading.enumerate()) <= threads)
    until(lambda: not other.inspect(name).holders)


def test_an_object_that_holds_nothing_releases_nothing(client, name):
    with client.lock(name) as held:
        with pytest.raises(plumeria.NotHeld):
            client.lock(name).release()
        assert held.valid


def test_leaving_a_section_whose_lock_is_lost_raises(client, name):
    with pytest.raises(plumeria.LockLost, match=name), client.lock(name) as held:
        assert not held.wait_lost(0.05)
        force(name)
        assert held.wait_lost(TIMEOUT)
        with pytest.raises(plumeria.LockLost):
            held.check()
    with client.lock(name) as again:
        assert again.token > held.token and not held.valid


@pytest.mark.parametrize(
    ("raised", "seen"),
    [(KeyError, plumeria.LockLost), (KeyboardInterrupt, KeyboardInterrupt)],
)
def test_a_loss_hides_no_other_exception(client, name, raised, seen):
    with pytest.raises(seen) as caught, client.lock(name) as held:
        force(name)
        held.wait_lost()
        raise raised
    assert raised in (caught.type, type(caught.value.__context__))


def test_exiting_a_stale_section_leaves_the_next_holder_alone(client, name):
    lock, inside, done = client.lock(name, max_hold=0.1), [], threading.Event()

    def next_user():
        lock.acquire()
        inside.append(lock.held)
        done.wait(TIMEOUT)
        return lock.held

    with pytest.raises(plumeria.LockLost), lock:
        thread = in_thread(next_user)
        until(lambda: inside)
    done.set()
    assert thread.result(TIMEOUT) is inside[0]


def test_a_maximum_hold_frees_the_lock_one_margin_after_it_became_invalid(other, name):
    with plumeria.Client(lease=5) as client:
        client.connect()
        started = time.monotonic()
        with pytest.raises(plumeria.LockLost, match="maximum hold"):
            with client.lock(name, max_hold=0.3) as held:
                assert held.valid_for <= 0.3
                assert held.wait_lost(TIMEOUT)
                with other.lock(name):
                    assert time.monotonic() - started >= 0.3 + 0.5


def test_a_release_frees_the_lock_although_a_thread_waits_for_its_loss(client, name):
    for _ in range(20):
        with client.lock(name) as held:
            waiting = in_thread(held.wait_lost)
            time.sleep(0.005)
        with client.lock(name, timeout=0):
            assert waiting.result(TIMEOUT)


def test_a_thread_that_would_wait_for_itself_gets_an_error(client, name):
    with client.lock(name):
        with pytest.raises(plumeria.Deadlock, match=name), client.lock(name):
            pass
        with pytest.raises(plumeria.Deadlock), client.lock_all(["other", name]):
            pass


def test_a_nested_rlock_does_not_wait_for_a_revoke(client, other, name):
    with client.rlock(name, shared=True) as outer:
        waiter = in_thread(other.lock(name).acquire)
        until(lambda: client.inspect(name).waiters)
        with client.rlock(name, shared=True) as inner:
            assert inner.token == outer.token
        assert outer.valid and not waiter.done()
        with pytest.raises(plumeria.Deadlock), client.rlock(name):
            pass
    assert waiter.result(TIMEOUT)


def test_an_rlock_ends_with_its_last_release_in_any_order(client, name):
    outer, inner = client.rlock(name), client.rlock(name)
    assert outer.acquire() and inner.acquire()
    held = outer.held
    outer.release()
    assert held.valid
    inner.release()
    assert not held.valid


def test_a_lost_rlock_cannot_be_entered_again(client, name):
    lock = client.rlock(name)
    with pytest.raises(plumeria.LockLost), lock as held:
        force(name)
        held.wait_lost()
        with lock:
            pytest.fail("the lock is lost")
    with lock as held:
        assert held.valid


def test_a_set_is_acquired_completely_or_not_at_all(client, other, name):
    a, b, c = (f"{name}/{letter}" for letter in "abc")
    client.connect()
    with other.lock(b):
        assert not client.lock_all([a, b]).acquire(timeout=BRIEF)
        assert not other.inspect(a).holders
    with client.lock_all([b, a], shared=[c, a]) as locks:
        assert [(key, held.shared) for key, held in locks.items()] == [
            (a, False),
            (b, False),
            (c, True),
        ]
    with pytest.raises(plumeria.LockLost, match=a), client.lock_all([a, b]) as locks:
        force(a)
        locks[a].wait_lost()
    assert not locks[b].valid


def test_a_decorated_function_holds_the_lock_until_it_fails(client, other, name):
    @client.lock(name)
    def work(amount):
        assert not other.lock(name).acquire(blocking=False)
        return 1 / amount

    assert (work(2), work.__name__) == (0.5, "work")
    with pytest.raises(ZeroDivisionError):
        work(0)
    assert other.lock(name).acquire(timeout=TIMEOUT)


def test_functions_that_return_before_their_body_cannot_be_decorated(client, name):
    async def coroutine():
        pass

    for function in (coroutine, lambda: (yield)):
        with pytest.raises(TypeError, match="would not protect"):
            client.lock(name)(function)


def test_the_hook_succeeds_before_another_client_gets_the_lock(other, name, caplog):
    calls = []

    def flush(revocation):
        time.sleep(0.1)
        calls.append((revocation.name, revocation.token, revocation.valid_for > 0))
        if len(calls) == 1:
            raise OSError("disk full")

    with plumeria.Client(on_revoke=flush) as client:
        with client.lock(name) as held:
            pass
        assert not calls
        with other.lock(name):
            assert calls == [(name, held.token, True)] * 2
    assert "disk full" in caplog.text


def test_close_runs_the_hook_and_stops_its_thread(name):
    flushed, threads = [], set(threading.enumerate())
    with plumeria.Client(on_revoke=lambda lock: flushed.append(lock.name)) as client:
        assert client.lock(name).acquire()
    assert flushed == [name]
    until(lambda: set(threading.enumerate()) <= threads)


def test_close_fails_waiters_and_later_calls(client, other, name):
    with other.lock(name):
        waiter = in_thread(client.lock(name).acquire)
        until(lambda: other.inspect(name).waiters)
        client.close()
        with pytest.raises(plumeria.Closed):
            waiter.result(TIMEOUT)
    for call in (
        client.lock(name).acquire,
        client.connect,
        lambda: client.inspect("a"),
    ):
        with pytest.raises(plumeria.Closed):
            call()


def test_a_pickled_client_is_a_separate_holder(client, name):
    with client.lock(name), pickle.loads(pickle.dumps(client)) as copy:
        assert not copy.lock(name).acquire(blocking=False)


def test_a_pickle_never_contains_credentials(monkeypatch, tmp_path):
    cloudpickle = pytest.importorskip("cloudpickle")
    setup = [
        "lock-server",
        "setup",
        tmp_path,
        "--cluster=1=127.0.0.1:7101",
        "--client=me",
    ]
    subprocess.run(setup, check=True, capture_output=True)
    credentials = (tmp_path / "me/credentials").read_text()
    client = plumeria.Client(credentials=credentials)
    for it in (client, client.lock("a"), client.lock("a")(lambda: None)):
        with pytest.raises(TypeError, match="set LOCK_CREDENTIALS"):
            cloudpickle.dumps(it)

    # These copies never leave the application.
    assert deepcopy(client).state == "idle"
    child = multiprocessing.get_context("spawn").Process(target=id, args=[client])
    child.start()
    child.join(TIMEOUT)
    assert child.exitcode == 0

    monkeypatch.setenv("LOCK_CREDENTIALS", credentials)
    assert credentials.strip().encode() not in pickle.dumps(plumeria.Client())


def test_a_pickled_function_keeps_its_lock_and_shares_its_client(client, name):
    cloudpickle = pytest.importorskip("cloudpickle")

    def copy(function):
        return pickle.loads(cloudpickle.dumps(function))

    terms = {"timeout": 0, "max_hold": 60, "outage_grace": 5, "allow": ["no-table"]}
    in_loop = copy(plumeria.AsyncClient().lock(name, **terms)(asyncio.sleep))
    calls = [
        copy(client.lock(name, **terms)(lambda: None)),
        copy(client.lock(lambda: name, **terms)(lambda: None)),
        copy(client.lock_all(["a"], shared=[name], **terms)(lambda: None)),
        copy(client.semaphore(name, 2, weight=2, **terms)(lambda: None)),
        lambda: asyncio.run(in_loop(0)),
    ]
    with client.lock(name), client.semaphore(name, 2):
        for call in calls:
            pytest.raises(plumeria.LockTimeout, call)
    assert (
        copy(client.rlock(name)(lambda: client.rlock(name, **terms)(int)("7")))() == 7
    )
    arguments = copy(
        client.lock(name, shared=True, cache=True, **terms)
    ).__getnewargs__()
    assert arguments[1:] == (name, True, (0, True, 60, 5, ["no-table"]))


@pytest.mark.parametrize(
    ("call", "cause"),
    [
        (lambda client: client.lock(""), "empty"),
        (lambda client: client.lock("x" * 256), "255"),
        (lambda client: client.lock("a\n"), "control"),
        (lambda client: client.lock("a", timeout=-2), "timeout"),
        (lambda client: client.lock("a", max_hold=float("nan")), "max_hold"),
        (lambda client: client.lock_all([]), "not 0"),
        (lambda client: client.watch(""), "empty"),
        (lambda client: client.watch("x" * 256, prefix=True), "prefix .* 255 bytes"),
        (lambda client: client.lock("\ud800"), "the name must be valid Unicode"),
        (lambda client: client.semaphore("a", -1), "the limit must be between 1 and"),
        (lambda _: plumeria.Client(name="x" * 100_000), "client name .* 255 bytes"),
        (lambda _: plumeria.Client([]), "empty"),
        (lambda _: plumeria.Client(["localhost:x"]), "localhost:x"),
        (
            lambda _: plumeria.Client(lease=15_000),
            "between 500 ms and 1 h, not 4 h 10 min",
        ),
        (lambda _: plumeria.Client(credentials="plc1_AABH"), "is cut off"),
        (lambda _: plumeria.Client(tls_cert="me.crt"), "LOCK_TLS_KEY"),
    ],
)
def test_a_wrong_argument_is_named(client, call, cause):
    with pytest.raises(plumeria.InvalidArgument, match=cause):
        call(client)


@pytest.mark.parametrize(
    "call",
    [
        lambda client, name: client.lock(name),
        lambda client, name: client.rlock(name),
        lambda client, name: client.lock_all([name]),
        lambda client, name: client.semaphore(name, 2),
        lambda client, name: client.run_once(name, lambda _: None, period=60),
        lambda client, name: client.inspect(name),
        lambda client, name: client.watch(name),
        lambda _, name: plumeria.Client(name=name),
    ],
)
def test_a_non_string_name_is_reported_in_the_error(client, call):
    with pytest.raises(TypeError, match=r"name must be a str, not UUID$"):
        call(client, uuid.uuid4())


def test_durations_are_formatted_as_in_the_shared_table():
    table = pathlib.Path(__file__).parents[3] / "spec/durations.txt"
    lines = table.read_text().splitlines()
    rows = [line.split(" ", 1) for line in lines if line and line[0] != "#"]
    assert rows
    for nanoseconds, text in rows:
        assert plumeria._native.readable(int(nanoseconds) / 1e9) == text


def test_without_a_server_the_error_says_what_to_check():
    cause = r"no primary was available within [0-9.]{1,5} m?s; .*LOCK_ENDPOINTS"
    with pytest.raises(plumeria.Unavailable, match=cause):
        plumeria.Client("127.0.0.1:1", connect_timeout=0.2).connect()


def test_an_error_shows_a_mistyped_path_but_no_secret():
    table = pathlib.Path(__file__).parents[3] / "spec/secrets.txt"
    files = dict.fromkeys(["tls_cert", "tls_key", "tls_ca"], "/dev/null")

    def printed(**arguments):
        with pytest.raises((plumeria.InvalidArgument, TypeError)) as caught:
            plumeria.Client(**files | arguments)
        return "".join(traceback.format_exception(caught.value))

    for line in table.read_text().splitlines():
        kind, _, text = line.replace("<LF>", "\n").partition(" ")
        if kind == "plain":
            assert text in printed(tls_cert=text)
        elif kind == "secret":
            parts = [text[at : at + 10] for at in range(len(text) - 9)]
            for key in [
                *files,
                "credentials",
                "endpoints",
                "lease",
                "cache",
                "listener",
            ]:
                for value in [text, text.encode()]:
                    error = printed(**{key: value})
                    assert not [part for part in parts if part in error], error


def test_a_string_is_not_taken_as_a_list_of_names(client):
    with pytest.raises(TypeError, match="single string"):
        client.lock_all("abc")
