"""Several locks in one fenced call, which PostgreSQL checks in one statement."""

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

import servers
from adapters import Pair, Target, name_of
from plumeria._sql_statements import POSTGRESQL_RAISE
from plumeria.sql import StaleToken, create_table
from servers import TIMEOUT, until
from stores import Sql
from test_calls import matrix
from test_fence_scenarios import TOO_SMALL, refusal
from test_fence_scenarios import later_cluster as later_cluster
from test_fence_scenarios import pair_of as pair_of
from test_helper import Paused, enter, on, passes
from test_table import BLOCKED

# UTF-8, UTF-16 and a natural language each sort these names differently.
AWKWARD = ["a", "B", "_", "é", "z", "\uff5e", "🔒", "\"\\'$1,%s?"]
NAMES = [*AWKWARD, *map(str, range(64 - len(AWKWARD)))]
NOTE = "INSERT INTO events (name) VALUES (NEW.name); RETURN NEW;"


@contextlib.contextmanager
def trigger(store: Sql, body: str, *levels: str) -> Iterator[None]:
    """Runs the body before each ROW or STATEMENT that the fence inserts."""
    store.run("CREATE TABLE events (id SERIAL, name TEXT)")
    function = f"$$ BEGIN {body} END $$ LANGUAGE plpgsql"
    store.run(f"CREATE FUNCTION on_fence() RETURNS trigger AS {function}")
    for level in levels:
        store.run(
            f"CREATE TRIGGER on_{level} BEFORE INSERT ON plumeria_fences "
            f"FOR EACH {level} EXECUTE FUNCTION on_fence()"
        )
    try:
        yield
    finally:
        # After a failure, an open transaction would block the removal.
        store.run(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
            "WHERE state = 'idle in transaction'"
        )
        store.run("DROP FUNCTION on_fence CASCADE; DROP TABLE events")


@contextlib.contextmanager
def recorded(store: Sql) -> Iterator[list[list[str]]]:
    """Afterwards, the list holds the names whose fences each committed statement
    raised.
    """
    statements: list[list[str]] = []
    with trigger(store, NOTE, "STATEMENT", "ROW"):
        yield statements
        for (name,) in store.run("SELECT name FROM events ORDER BY id"):
            if name is None:
                statements.append([])
            else:
                statements[-1].append(name)


def one_statement_fences_a_set_in_byte_order(pair: Pair) -> None:
    names = [f"{pair.name}/{name}" for name in NAMES]
    with recorded(pair.store) as statements:
        pair.old(f"all {' '.join(names)}", "write 1", "end")
    assert statements == [sorted(names, key=str.encode)]


def one_stale_token_rejects_the_set_and_is_named(pair: Pair) -> None:
    names = [f"{pair.name}/{letter}" for letter in "abc"]
    query = f"SELECT name FROM plumeria_fences WHERE name LIKE '{pair.name}/%'"
    for stale in names:
        pair.new(f"all {stale}", "write 1", "end")
        error = refusal(pair.old, f"all {' '.join(names)}", match=TOO_SMALL)
        assert [name for name in names if name in error] == [stale]
        assert pair.store.run(query) == [(stale,)]
        pair.store.run(f"DELETE FROM plumeria_fences WHERE name = '{stale}'")


def a_table_that_merges_two_names_of_a_set_is_rejected(pair: Pair) -> None:
    with trigger(pair.store, "NEW.name = lower(NEW.name); RETURN NEW;", "ROW"):
        # The first set shares a row. The second one returns a row with another name.
        for letters in ("Aa", "Ab"):
            names = " ".join(f"{pair.name}/{letter}" for letter in letters)
            refusal(pair.old, f"all {names}", match="^unsafe .*byte by byte")


def a_missing_row_in_the_result_is_rejected(pair: Pair) -> None:
    skip_b = "IF NEW.name LIKE '%/b' THEN RETURN NULL; END IF; RETURN NEW;"
    with trigger(pair.store, skip_b, "ROW"):
        refusal(pair.old, f"all {pair.name}/a {pair.name}/b", match="^unsafe ")


# The first test for each language also builds its driver.
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "target, scenario",
    [
        pytest.param(target, scenario, id=f"{name_of(target)}-{scenario.__name__}")
        for target in matrix()
        if target.server in ("postgresql", "pgbouncer")
        for scenario in (
            one_statement_fences_a_set_in_byte_order,
            one_stale_token_rejects_the_set_and_is_named,
            a_table_that_merges_two_names_of_a_set_is_rejected,
            a_missing_row_in_the_result_is_rejected,
        )
    ],
)
def test_set(
    pair_of: Callable[[Target], Pair], target: Target, scenario: Callable[[Pair], None]
) -> None:
    with contextlib.ExitStack() as after_failure:
        try:
            pair = pair_of(target)
            after_failure.callback(pair.close)
            pair.start_over()
        except servers.Missing as missing:
            pytest.skip(f"{name_of(target)}: {missing}")
        scenario(pair)
        after_failure.pop_all()


@on("postgresql")
def test_every_token_for_the_same_row_is_checked(store: Sql) -> None:
    create_table(store.admin)
    db = store.connect()
    readers = [Paused(5, "b", shared=True), Paused(8, "b", shared=True)]
    with recorded(store) as statements:
        enter(db, Paused(5, "c"), *readers, Paused(5, "a"))
    assert statements == [["a", "b"], ["b", "c"]]

    store.run("UPDATE plumeria_fences SET written = 6 WHERE name = 'b'")
    assert passes(db, readers[1])
    for locks in (readers, readers[::-1]):
        with pytest.raises(StaleToken) as raised:
            enter(db, *locks)
        assert (raised.value.name, raised.value.token) == ("b", 5)


@on("postgresql")
def test_locks_beyond_the_set_size_limit_use_more_statements(store: Sql) -> None:
    create_table(store.admin)
    with recorded(store) as statements:
        enter(store.connect(), *(Paused(5, str(number)) for number in range(130)))
    assert list(map(len, statements)) == [64, 64, 2]


@on("postgresql")
def test_a_set_cannot_deadlock_with_one_statement_per_row(store: Sql) -> None:
    create_table(store.admin)
    try:
        store.run('ALTER TABLE plumeria_fences ALTER name TYPE TEXT COLLATE "en-x-icu"')
    except psycopg.errors.UndefinedObject:
        pytest.skip("PostgreSQL lacks ICU collations")
    names = sorted(NAMES, key=str.encode)
    locks = [Paused(5, name, shared=True) for name in NAMES]
    db, other = store.connect(), store.connect()
    one_row = POSTGRESQL_RAISE.replace(":name, :slot, :token, :written", "%s, -1, 5, 0")

    # The first round inserts the rows, and the second one updates them.
    for _ in range(2):
        with ThreadPoolExecutor() as pool, other.transaction():
            # The set holds no later row, or this timeout would expire.
            other.execute("SET LOCAL lock_timeout = '500ms'")
            other.execute(one_row, [names[0]])
            passing = pool.submit(passes, db, *locks)
            until(lambda: store.run(BLOCKED), "the wait for the first row")
            for name in names[1:]:
                other.execute(one_row, [name])
        assert passing.result(TIMEOUT)
