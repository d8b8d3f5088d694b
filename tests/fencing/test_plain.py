"""One table of blocks, which each adapter runs in a fenced and in a plain transaction.

Both must give the same rows, except for the listed differences. After a fenced block,
no connection has an open transaction, and the lock is free.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import pytest

import plumeria
import servers
from adapters import Pair, Target, targets
from drivers import Refused
from test_fence_scenarios import increment
from test_fence_scenarios import later_cluster as later_cluster
from test_fence_scenarios import pair_of as pair_of

ADD = "UPDATE accounts SET balance = balance +"
ONE, TWO, FOUR = (f"sql {ADD} {n}" for n in (1, 2, 4))
ROWS = "SELECT n FROM numbers"
# The rows exceed the buffer of each stream.
NUMBERS = """CREATE TABLE IF NOT EXISTS numbers AS WITH RECURSIVE
    s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 100)
    SELECT a.n FROM s a, s b"""
COPY = "copy COPY numbers FROM STDIN"
SHORT, ENDLESS = (f"start SELECT 1 FROM pg_sleep({s})" for s in (0.03, 3600))


def named(**languages: str) -> set[str]:
    return {f"{key}-{it}" for key, names in languages.items() for it in names.split()}


ASYNCIO = named(python="psycopg_async asyncpg sqlalchemy_async tortoise_async")
PG = named(node="pg pg_client")
POSTGRES_JS = named(node="postgres_js postgres_js_3")
KYSELY = named(node="kysely kysely_oldest")
ORMS = named(node="knex drizzle prisma sequelize typeorm")
PGX = named(go="pgx pgxpool")
DATABASE_SQL = named(go="sql pq sqlx gorm")
JDBC = named(java="jdbc jdbc_manual_commit")
# The drivers for these adapters use a single connection or session.
SINGLE = named(python="psycopg psycopg_async asyncpg sqlalchemy_async")
SINGLE |= named(node="pg_client", go="pgx")

# The libraries that have each feature.
CONCURRENT = ASYNCIO | PG | POSTGRES_JS | KYSELY | ORMS | PGX | DATABASE_SQL | JDBC
BRANCHING = ASYNCIO | POSTGRES_JS | ORMS | PGX | {"go-gorm"}
NESTING = BRANCHING | named(
    python="psycopg django sqlalchemy sqlalchemy_core",
    java="jdbc_template",
    rust="sqlx",
)
COPYING = PG | POSTGRES_JS | PGX | named(python="psycopg psycopg_async asyncpg")
ALL = {f"{target.language}-{target.adapter}" for target in targets()}
STREAMING = ALL - named(
    python="tortoise_async", node="better_sqlite3 drizzle prisma sequelize"
)
# With these adapters, only the application could cancel a statement, so both
# transactions wait for it.
WAITING = KYSELY | DATABASE_SQL | {"node-prisma"}
# With these adapters, a plain transaction rejects statements from an earlier one.
EXPIRING = PGX | DATABASE_SQL | {"java-jdbc_template"}
EXPIRING |= named(node="knex postgres_js prisma sequelize typeorm")
EXPIRING |= {"python-tortoise_async-postgresql"}
# With these adapters, a plain transaction stays open as long as a nested one does.
LEAKING = named(python="psycopg_async", node="typeorm")
# With these adapters, a plain rollback waits for an open cursor.
STALLING = PG | POSTGRES_JS | KYSELY | ORMS
STALLING |= named(python="psycopg psycopg_async", node="mysql2")
# With these adapters, `tx` is a guard and has a commit method.
GUARDED = PG | PGX | JDBC | {"python-sqlalchemy_async"}
GUARDED |= named(node="mysql2 knex sequelize typeorm")


class Block(NamedTuple):
    """`lines` follow a first write, which adds 1 to the balance of 100."""

    adapters: set[str]
    lines: list[str]
    # The values that the block reads, whether it fails, and the balance after it.
    outcome: str


BLOCKS = {
    "success": Block(ALL, ["read", "end"], "101 ok 101"),
    "failure": Block(ALL, ["read", "throw"], "101 error 100"),
    "nested success": Block(NESTING, ["nest", TWO, "end", FOUR, "end"], "ok 107"),
    "nested failure": Block(NESTING, ["nest", TWO, "throw", FOUR, "end"], "ok 105"),
    "nested database error": Block(
        NESTING, ["nest", TWO, "sql DELETE FROM absent", FOUR, "end"], "ok 105"
    ),
    "nested twice": Block(
        NESTING, ["nest", TWO, "nest", FOUR, "throw", "end", "end"], "ok 103"
    ),
    "failure after nested": Block(NESTING, ["nest", TWO, "end", "throw"], "error 100"),
    "failure during nested": Block(
        BRANCHING, [f"branch {ADD} 2", "throw"], "error 100"
    ),
    "success during nested": Block(BRANCHING, [f"branch {ADD} 2", "end"], "ok 103"),
    "failure during short statement": Block(CONCURRENT, [SHORT, "throw"], "error 100"),
    "failure during endless statement": Block(
        CONCURRENT - WAITING, [ENDLESS, "throw"], "error 100"
    ),
    "failure during copy": Block(COPYING, [COPY, "throw"], "error 100"),
    "failure during cursor": Block(STREAMING, [f"cursor {ROWS}", "throw"], "error 100"),
    "stream": Block(STREAMING, [f"stream {ROWS}", TWO, "end"], "505000 ok 103"),
    # In Rust, a statement cannot outlive its block.
    "kept statement": Block(
        ALL - {"rust-sqlx"}, [f"keep {ADD} 2", "end", "begin", "kept", "end"], "ok 103"
    ),
    "inner commit": Block(GUARDED, ["commit", "throw"], "error 101"),
}

# The block, the adapters, and their fenced and plain outcomes. None means that the
# plain block hangs, races or leaves its transaction open, so the test skips it.
EXCEPTIONS: list[tuple[str, set[str], str, str | None]] = [
    # These are not real differences, because the library itself rejects the block.
    ("success during nested", {"node-prisma"}, "error 100", "error 100"),
    ("kept statement", EXPIRING, "error 101", "error 101"),
    # A late task could use a kept statement without a fence.
    ("kept statement", {"node-kysely"}, "error 101", None),
    ("kept statement", CONCURRENT | {"node-mysql2"}, "error 101", "ok 103"),
    # The call fails after an inner commit, so a retry would write twice.
    ("inner commit", {"node-knex-sqlite"}, "error 101", "ok 101"),  # It has no guard.
    ("inner commit", {"node-knex"}, "error 100", "ok 101"),
    ("inner commit", GUARDED, "error 100", "error 101"),
    # The connection's next user would commit the open transaction.
    ("failure during nested", LEAKING, "error 100", None),
    ("success during nested", LEAKING, "error 100", None),
    # Releasing the fence's savepoint also releases the open one.
    (
        "success during nested",
        {"python-sqlalchemy_async-sqlite"},
        "error 100",
        "ok 103",
    ),
    # The statement must not race with the rollback.
    ("failure during short statement", ASYNCIO | PGX | JDBC, "error 100", None),
    # A failed block would hold its lock indefinitely.
    ("failure during endless statement", ALL, "error 100", None),
    ("failure during copy", ALL, "error 100", None),
    ("failure during cursor", STALLING, "error 100", None),
]


def cases() -> list[object]:
    def fits(target: Target, block: Block) -> bool:
        if {COPY, SHORT, ENDLESS} & {*block.lines} and target.server != "postgresql":
            return False
        # An open sqlite3 cursor blocks all writers, even after its transaction ends.
        if target[::2] == ("python", "sqlite") and f"cursor {ROWS}" in block.lines:
            return False
        # The callback is synchronous, and gets the database itself.
        if target[1:] == ("drizzle", "sqlite") and block.adapters is not ALL:
            return False
        return f"{target.language}-{target.adapter}" in block.adapters

    return [
        pytest.param(target, title, id="-".join([*target, title.replace(" ", "_")]))
        for target in targets()
        for title, block in BLOCKS.items()
        if target.server != "pgbouncer" and fits(target, block)
    ]


def sessions(pair: Pair, condition: str, column: str = "1") -> object:
    others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
    return pair.store.run(
        f"SELECT {column} FROM pg_stat_activity WHERE {others} AND {condition}"
    )


def has_transaction(pair: Pair) -> object:
    if pair.store.dialect == "postgresql":
        return sessions(pair, "state <> 'idle'")
    if pair.store.dialect == "mysql":
        return ", ACTIVE " in pair.store.run("SHOW ENGINE INNODB STATUS")[0][2]
    return pair.is_blocked()


def run(pair: Pair, begin: str, block: Block) -> str:
    """Returns the outcome, once all transactions have ended."""
    pair.start_over()
    outcome: list[object] = []
    try:
        for line in ["begin", ONE, *block.lines]:
            outcome += pair.old(begin if line == "begin" else line)
            if line in (COPY, ENDLESS):
                runs = "state = 'active' AND query ~* '^copy|pg_sleep'"
                servers.until(partial(sessions, pair, runs), "the statement")
        outcome.append("ok")
    except Refused:
        outcome.append("error")
    servers.until(lambda: not has_transaction(pair), "the end of the transaction")
    return " ".join(map(str, [*outcome, pair.store.balance()]))


# The first test for each language also builds its driver.
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("target, title", cases())
def test_a_fenced_block_acts_like_a_plain_one(
    pair_of: Callable[[Target], Pair],
    client: plumeria.Client,
    target: Target,
    title: str,
) -> None:
    block, adapter = BLOCKS[title], f"{target.language}-{target.adapter}"
    names = {adapter, "-".join(target)}
    found = (row[2:] for row in EXCEPTIONS if row[0] == title and names & row[1])
    fenced, plain = next(found, (block.outcome, block.outcome))
    try:
        pair = pair_of(target)
    except servers.Missing as missing:
        pytest.skip(f"{'-'.join(target)}: {missing}")
    pair.store.run(NUMBERS)
    with contextlib.ExitStack() as after_failure:
        if target.server == "postgresql":
            after_failure.callback(sessions, pair, "true", "pg_terminate_backend(pid)")
        after_failure.callback(pair.close)
        assert run(pair, "begin", block) == fenced
        # A pool replaces a connection that the block has closed.
        if adapter in SINGLE and "during" in title and SHORT not in block.lines:
            pair.old("reset")
        increment(pair.old)
        assert pair.store.balance() == int(fenced.split()[-1]) + 1
        pair.old("unlock", f"lock {pair.name}/other")
        with client.lock(pair.name, timeout=servers.TIMEOUT):
            pass
        if plain:
            assert run(pair, "plain", block) == plain
        after_failure.pop_all()
