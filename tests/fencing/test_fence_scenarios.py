"""One table of scenarios for the fenced call of every adapter in every language.

Each scenario either keeps the balance correct or fails with an error that explains the
fix.
"""

import contextlib
import itertools
import re
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import plumeria
import servers
import stores
from adapters import Pair, Target, targets
from drivers import Driver, Refused, Unsupported
from plumeria.sql import create_table
from proxy import Gate
from servers import until

LEVELS = ("read committed", "repeatable read", "serializable")
ENCLOSED = "^unsafe .*outermost"
ENDED = "^unsafe .*remove the commit"
# The holder's lock is valid, because the later holder uses another cluster.
TOO_SMALL = "^regressed .*restore"


def increment(driver: Driver, begin: str = "begin") -> None:
    (balance,) = driver(begin, "read", "end")
    driver(begin, f"write {balance + 1}", "end")


def refusal(driver: Driver, *lines: str, match: str | None = None) -> str:
    with pytest.raises(Refused, match=match) as raised:
        driver(*lines)
    return str(raised.value)


def check_both_can_continue(pair: Pair, balance: int) -> None:
    """Checks that the scenario left this balance, no open transaction and no locked
    row.
    """
    increment(pair.old)
    increment(pair.new)
    assert pair.store.balance() == balance + 2


def a_later_write_fences_out_the_holder(pair: Pair) -> None:
    check_both_can_continue(pair, 100)
    refusal(pair.old, "begin", match=TOO_SMALL)
    assert pair.new("begin", "read", "end") == [102]


def a_later_read_fences_out_the_holder(pair: Pair) -> None:
    assert pair.new("begin", "read", "end") == [100]
    refusal(pair.old, "begin", match=TOO_SMALL)


def a_lost_lock_is_refused(pair: Pair) -> None:
    with plumeria.Client(pair.clusters[0].endpoints.split(",")) as client:
        (holder,) = client.inspect(pair.name).holders
    pair.clusters[0].lockctl(
        "force-release", "--now", f"--token={holder.token}", pair.name
    ).check_returncode()
    with pytest.raises(Refused, match="^lost "):
        until(lambda: pair.old("begin", "end"), "the notice of the loss")


def an_error_rolls_back(line: str, error: str, pair: Pair) -> None:
    pair.old("begin", "write 1", "read")
    refusal(pair.old, line, match=error)
    check_both_can_continue(pair, 100)


def an_enclosing_transaction_is_refused_and_kept(end: str, pair: Pair) -> None:
    try:
        pair.old("enclose", "write 50")
    except Unsupported:
        assert pair.target.language in ("go", "rust"), "only their types can prevent it"
        return check_both_can_continue(pair, 100)
    refusal(pair.old, "begin", match=ENCLOSED)
    pair.old(end)
    check_both_can_continue(pair, 50 if end == "commit" else 100)


def an_earlier_read_is_forgotten(pair: Pair) -> None:
    assert pair.new("read") == [100]
    increment(pair.old)
    try:
        pair.new("begin")
    except Refused as error:
        assert re.search(ENCLOSED, str(error))
        pair.new("commit", "begin")
    assert pair.new("read", "end") == [101]


def ending_the_transaction_inside_the_section_is_reported(
    line: str, pair: Pair
) -> None:
    # Some frameworks reject a call to their own method before it takes effect.
    error = ENDED if line.startswith("sql") else f"{ENDED}|forbidden|[Nn]ot allowed"
    pair.old("begin", "read")
    refusal(pair.old, line, "end", match=error)
    check_both_can_continue(pair, 100)


def can_undo(pair: Pair) -> bool:
    """Whether the adapter must keep autocommit off after the end of a transaction."""
    language, adapter, server = pair.target
    if language == "java":
        return server != "sqlite"
    if language == "go":
        return server in ("mysql", "mariadb") or adapter in ("pgx", "pgxpool")
    if adapter in (
        "kysely",
        "prisma",
        "sequelize",
        "typeorm",
        "tortoise_async",
        "sqlx",
    ):
        return False
    if language != "python":
        return server in ("mysql", "mariadb")
    cannot = {("django", "sqlite"), ("sqlalchemy_async", "postgresql")}
    return adapter not in ("asyncpg", "psycopg2") and (adapter, server) not in cannot


def a_write_after_the_transaction_ended_early_is_undone_or_reported(
    line: str, pair: Pair
) -> None:
    pair.old("begin", "read")
    error = refusal(pair.old, line, "write 1", "end")
    balance = pair.store.balance()
    assert balance == 100 or not can_undo(pair) and "may have been committed" in error
    check_both_can_continue(pair, balance)


def a_second_transaction_is_not_mistaken_for_the_first(pair: Pair) -> None:
    pair.old("begin", "sql ROLLBACK")
    refusal(pair.old, "try BEGIN", "write 1", "end", match=ENDED)
    check_both_can_continue(pair, 100)


def a_savepoint_keeps_the_fence(pair: Pair) -> None:
    pair.old("begin", "sql SAVEPOINT own", "sql UPDATE accounts SET balance = 1")
    pair.old("sql ROLLBACK TO SAVEPOINT own", "end")
    check_both_can_continue(pair, 100)


def ddl_is_fenced_or_reported(pair: Pair) -> None:
    pair.old("begin", "sql CREATE TABLE scratch (n INTEGER)")
    if pair.store.dialect == "mysql":
        refusal(pair.old, "end", match=ENDED)
    else:
        pair.old("end")
    assert pair.store.run("SELECT n FROM scratch") == []
    check_both_can_continue(pair, 100)


def a_swallowed_error_does_not_roll_back_silently(pair: Pair) -> None:
    pair.old("begin", "sql UPDATE accounts SET balance = 50")
    pair.old("try INSERT INTO accounts VALUES (7, 0)")
    try:
        pair.old("end")
    except Refused as error:
        assert re.search("^unsafe .*savepoint", str(error))
        return check_both_can_continue(pair, 100)
    check_both_can_continue(pair, 50)


def a_section_that_ignores_its_transaction_is_reported(pair: Pair) -> None:
    pair.old("begin", "end", "unlock", f"strict {pair.name}")
    for _ in range(2):
        refusal(pair.old, "begin", "end", match="^unsafe .*protected nothing")
        increment(pair.old)


def a_row_lock_timeout_is_not_retried(pair: Pair) -> None:
    pair.store.run("SET GLOBAL innodb_lock_wait_timeout = 1")
    try:
        pair.close()
        pair.start_over()
        pair.old("begin", "read")
        began = time.monotonic()
        refusal(pair.new, "begin", match="Lock wait timeout")
        # 100 attempts would take 100 s.
        assert time.monotonic() - began < 90
    finally:
        pair.close()
        pair.store.run("SET GLOBAL innodb_lock_wait_timeout = DEFAULT")


def a_missing_table_is_reported_by_name(pair: Pair) -> None:
    pair.store.run("ALTER TABLE plumeria_fences RENAME TO scratch")
    try:
        error = refusal(pair.old, "begin", match="plumeria_fences")
    finally:
        pair.store.run("ALTER TABLE scratch RENAME TO plumeria_fences")
    # sqlx errors cannot be extended, so the suggested fix goes to the log.
    assert "in a migration" in error or pair.target.language == "rust"
    check_both_can_continue(pair, 100)


def at_each_step(
    pair: Pair,
    begin: str,
    act: Callable[[Gate, Future[None], ThreadPoolExecutor], None],
) -> None:
    """Calls `act` once for each step before which an increment of `old` can pause."""

    def reaches(steps: int) -> bool:
        pair.start_over()
        gate = pair.old.pause_after(steps)
        with ThreadPoolExecutor() as pool:
            try:
                old = pool.submit(increment, pair.old, begin)
                until(lambda: gate.reached.is_set() or old.done(), "the pause", 0.002)
                if not gate.reached.is_set():
                    old.result()
                    return False
                act(gate, old, pool)
                return True
            finally:
                gate.opened.set()

    assert len(list(itertools.takewhile(reaches, itertools.count()))) >= 6


def a_pause_loses_no_update(begin: str, pair: Pair) -> None:
    outcomes = set()

    def read() -> int:
        return pair.new(begin, "read", "end")[0]

    def overtake(gate: Gate, old: Future[None], pool: ThreadPoolExecutor) -> None:
        new = pool.submit(read)
        until(lambda: new.done() or pair.is_blocked(), "the later holder", 0.005)
        gate.opened.set()
        error = old.exception()
        assert not error or re.search(TOO_SMALL, str(error))
        pair.new(begin, f"write {new.result() + 1}", "end")
        assert pair.store.balance() == (101 if error else 102)
        outcomes.add("refused" if error else "committed")

    at_each_step(pair, begin, overtake)
    assert outcomes == {"refused", "committed"}


def the_transaction_has_the_chosen_isolation_level(pair: Pair) -> None:
    for level in LEVELS:
        has_it = f"current_setting('transaction_isolation') = '{level}'"
        count = f"sql UPDATE accounts SET balance = balance + 1 WHERE {has_it}"
        pair.old(f"begin {level}", count, "end")
    assert pair.store.balance() == 103


def a_connection_lost_mid_statement_never_confirms_a_lost_write(pair: Pair) -> None:
    def cut(gate: Gate, old: Future[None], _: ThreadPoolExecutor) -> None:
        assert gate.link
        gate.link.cut()
        gate.opened.set()
        error = old.exception()
        assert error is None or isinstance(error, Refused)
        increment(pair.new)
        # After a connection error, the commit may have succeeded.
        assert pair.store.balance() in ((101, 102) if error else (102,))

    at_each_step(pair, "begin", cut)


def a_connection_lost_in_an_idle_section_is_reported(pair: Pair) -> None:
    assert pair.old.proxy
    tag = uuid.uuid4().hex
    pair.old("begin", f"sql UPDATE accounts SET balance = 1 WHERE '{tag}' <> ''")
    (link,) = [link for link in pair.old.proxy.links if tag.encode() in link.sent]
    link.cut()
    increment(pair.new)
    refusal(pair.old, "write 2", "end")
    assert pair.store.balance() == 101
    refusal(pair.old, "reset", "begin", match=TOO_SMALL)


def the_call_adds_two_round_trips(pair: Pair) -> None:
    assert pair.old.proxy
    # Drivers prepare a statement during its first few uses. The library inspects the
    # first 100 critical sections, and never two in a row after that.
    for number in range(103):
        if number == 102 and sum(pair.old.proxy.round_trips) <= 3:
            break
        pair.old.proxy.round_trips.clear()
        pair.old("begin", "end")
    # The third one is the commit. A pool's own checks are outside the transaction.
    assert 0 < sum(pair.old.proxy.round_trips) <= 3
    # Tortoise's pool resets each connection.
    if pair.target.language == "python" and pair.target.adapter != "tortoise_async":
        assert len(pair.old.proxy.round_trips) == 4


DIRECT = ("postgresql", "mysql", "mariadb")
NETWORK = (*DIRECT, "pgbouncer")
ALL = (*NETWORK, "sqlite")
ENDS = ("commit", "rollback", "sql COMMIT", "sql ROLLBACK")
# The servers, the scenario, and its first arguments.
TABLE: list[tuple[Any, ...]] = [
    (ALL, a_later_write_fences_out_the_holder),
    (ALL, a_later_read_fences_out_the_holder),
    (ALL, a_lost_lock_is_refused),
    (ALL, an_error_rolls_back, "throw", "thrown"),
    (ALL, an_error_rolls_back, "cancel", "^other"),
    (ALL, an_error_rolls_back, "sql DELETE FROM absent", "absent"),
    (ALL, an_enclosing_transaction_is_refused_and_kept, "commit"),
    (ALL, an_enclosing_transaction_is_refused_and_kept, "rollback"),
    (ALL, an_earlier_read_is_forgotten),
    *(
        (ALL, ending_the_transaction_inside_the_section_is_reported, end)
        for end in ENDS
    ),
    *(
        (ALL, a_write_after_the_transaction_ended_early_is_undone_or_reported, end)
        for end in ENDS
    ),
    (ALL, a_second_transaction_is_not_mistaken_for_the_first),
    (
        ("mysql", "mariadb"),
        a_write_after_the_transaction_ended_early_is_undone_or_reported,
        "sql CREATE TABLE scratch (n INTEGER)",
    ),
    (ALL, a_savepoint_keeps_the_fence),
    (ALL, ddl_is_fenced_or_reported),
    (ALL, a_swallowed_error_does_not_roll_back_silently),
    (NETWORK, a_section_that_ignores_its_transaction_is_reported),
    (("mysql",), a_row_lock_timeout_is_not_retried),
    (ALL, a_missing_table_is_reported_by_name),
    (("postgresql",), the_call_adds_two_round_trips),
    (("postgresql",), the_transaction_has_the_chosen_isolation_level),
    (("pgbouncer", "sqlite"), a_pause_loses_no_update, "begin"),
    *((DIRECT, a_pause_loses_no_update, f"begin {level}") for level in LEVELS),
    # PostgreSQL treats this level as read committed.
    (("mysql", "mariadb"), a_pause_loses_no_update, "begin read uncommitted"),
    (NETWORK, a_connection_lost_mid_statement_never_confirms_a_lost_write),
    (NETWORK, a_connection_lost_in_an_idle_section_is_reported),
]


@pytest.fixture(scope="module")
def later_cluster() -> Iterator[servers.LockCluster]:
    """A cluster whose tokens are a day ahead of those of a new cluster."""
    floor = (int(time.time()) + 86400) * 10**6
    with servers.lock_cluster(1) as cluster:
        cluster.lose_all_data()
        cluster.restore(f"--token-floor={floor}", "--max-lease=1s")
        cluster.start()
        cluster.wait_until_ready()
        yield cluster


@pytest.fixture(scope="module")
def pair_of(
    server: Callable[[str], object],
    cluster: servers.LockCluster,
    later_cluster: servers.LockCluster,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Callable[[Target], Pair]]:
    """Keeps one target's processes running until a test asks for another target."""
    current: dict[object, Pair] = {}

    def get(target: Target) -> Pair:
        if (key := (type(target), target)) not in current:
            stack.close()
            current.clear()
            kind = target.server.replace("pgbouncer", "postgresql")
            directory = tmp_path_factory.mktemp("scenarios")
            store = stores.KINDS[kind](server(kind), directory, stack)
            create_table(store.admin)
            current[key] = store.closes(Pair(target, store, (cluster, later_cluster)))
        return current[key]

    with contextlib.ExitStack() as stack:
        yield get


# The first scenario for each language also builds its driver.
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "target, scenario",
    [
        pytest.param(
            target,
            partial(scenario, *arguments),
            id="-".join([*target, scenario.__name__, *arguments[:1]]).replace(" ", "_"),
        )
        for target in targets()
        for kinds, scenario, *arguments in TABLE
        if target.server in kinds
    ],
)
def test_scenario(
    pair_of: Callable[[Target], Pair], target: Target, scenario: Callable[[Pair], None]
) -> None:
    with contextlib.ExitStack() as after_failure:
        try:
            pair = pair_of(target)
            # A failed scenario can leave a driver inside its critical section.
            after_failure.callback(pair.close)
            pair.start_over()
        except servers.Missing as missing:
            pytest.skip(f"{'-'.join(target)}: {missing}")
        scenario(pair)
        after_failure.pop_all()
