"""One table that runs each public call of a fence with each adapter.

test_fence_scenarios.py examines the fenced call in depth, by default with one adapter
per language. This table is short, so that every run has time for the other adapters.
"""

import contextlib
from collections.abc import Callable

import pytest

import servers
from adapters import (
    Pair,
    Target,
    each_adapter,
    name_of,
    oldest_targets,
    targets,
    wants_all,
)
from drivers import Driver
from plumeria.sql import create_table
from test_fence_scenarios import (
    TOO_SMALL,
    a_later_write_fences_out_the_holder,
    check_both_can_continue,
    increment,
    refusal,
)
from test_fence_scenarios import later_cluster as later_cluster
from test_fence_scenarios import pair_of as pair_of
from test_plain import DATABASE_SQL, JDBC, PG, PGX, named


def the_table_is_created_once(pair: Pair) -> None:
    pair.store.run("DROP TABLE plumeria_fences")
    try:
        pair.old("create")
        check_both_can_continue(pair, 100)
        # JPA keeps the only connection of its pool until the reset.
        pair.new("reset", "create")
        refusal(pair.old, "begin", match=TOO_SMALL)
    except BaseException:
        # Later scenarios need the table, and a transaction left open by the call would
        # block it.
        pair.close()
        create_table(pair.store.admin)
        raise


def an_existing_table_needs_no_privilege(pair: Pair) -> None:
    pair.store.run("CREATE USER IF NOT EXISTS app")
    pair.store.run("GRANT SELECT, INSERT, UPDATE ON bank.* TO app")
    url, endpoints = pair.store.url.replace("root@", "app@"), pair.clusters[0].endpoints
    with contextlib.closing(Driver(pair.command, url, LOCK_ENDPOINTS=endpoints)) as app:
        app.start_over(f"{pair.name}/app")
        app("create")
        increment(app)
    assert pair.store.balance() == 101


def only_postgresql_creates_the_table_of_a_tenant(pair: Pair) -> None:
    if pair.store.dialect != "postgresql":
        refusal(pair.old, "create tenant", match="PostgreSQL")
        return check_both_can_continue(pair, 100)
    pair.store.run("CREATE SCHEMA tenant")
    try:
        pair.old("create tenant", "create tenant")
        assert pair.store.run("SELECT seen FROM tenant.plumeria_fences") == []
    finally:
        # A transaction left open by the call would block the removal.
        pair.close()
        pair.store.run("DROP SCHEMA tenant CASCADE")


def a_failed_creation_leaves_no_transaction(pair: Pair) -> None:
    refusal(pair.old, "create absent", match="absent|PostgreSQL")
    check_both_can_continue(pair, 100)


def sets_and_permits_have_their_own_rows(pair: Pair) -> None:
    pair.store.run("DELETE FROM plumeria_fences")
    # A library that interpolates values into the SQL must escape these characters.
    name = f"{pair.name}/é'?$1%s"
    for line in (f"set {name}", f"permit {name}"):
        pair.old(line, "write 1", "end")
        assert pair.new(line, "read", "write 100", "end") == [1]
        refusal(pair.old, line, match=TOO_SMALL)
    query = "SELECT name, slot, written > 0 FROM plumeria_fences ORDER BY name"
    rows = [(name, 0, True), (f"{name}/a", -1, True), (f"{name}/b", -1, False)]
    if pair.store.dialect == "mysql":
        rows = [(text.encode(), slot, has_written) for text, slot, has_written in rows]
    assert pair.store.run(query) == rows


def an_additional_fence_needs_a_fenced_transaction(pair: Pair) -> None:
    pair.old("begin", "fence", "write 1", "end")
    refusal(pair.new, "plain", "fence", match="you started yourself")
    check_both_can_continue(pair, 1)


def a_rolled_back_test_commits_nothing(pair: Pair) -> None:
    pair.old("test")
    increment(pair.old)
    refusal(pair.old, "begin", "sql UPDATE accounts SET balance = 1", "throw")
    assert pair.old("begin", "read", "end") == [101]
    pair.old("rollback")
    check_both_can_continue(pair, 100)


ALL = {f"{target.language}-{target.adapter}" for target in each_adapter()}
# Rust has only one adapter, and its driver's checks.rs already makes every call with
# it.
ALL -= {"rust-sqlx"}
SPRING = named(java="jdbc_template jpa")
SQLALCHEMY = named(python="sqlalchemy sqlalchemy_core sqlalchemy_async")
# Each scenario, and the adapters whose API offers its call. An adapter name can have a
# server suffix.
TABLE: dict[Callable[[Pair], None], set[str]] = {
    a_later_write_fences_out_the_holder: ALL,
    the_table_is_created_once: ALL,
    # For PostgreSQL, all libraries have the same statement, which test_table.py runs.
    an_existing_table_needs_no_privilege: {f"{it}-mysql" for it in ALL},
    a_failed_creation_leaves_no_transaction: ALL,
    sets_and_permits_have_their_own_rows: ALL,
    an_additional_fence_needs_a_fenced_transaction: DATABASE_SQL | JDBC | SPRING,
    a_rolled_back_test_commits_nothing: (
        SQLALCHEMY
        | PG
        | named(node="knex mysql2 better_sqlite3")
        | DATABASE_SQL
        | PGX
        | SPRING
    ),
    only_postgresql_creates_the_table_of_a_tenant: ALL,
}


def matrix() -> list[Target]:
    if wants_all():
        return targets() + oldest_targets()
    return each_adapter()


# The first test for each language also builds its driver.
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "target, scenario",
    [
        pytest.param(target, scenario, id=f"{name_of(target)}-{scenario.__name__}")
        for target in matrix()
        for scenario, adapters in TABLE.items()
        if {f"{target.language}-{target.adapter}", "-".join(target)} & adapters
    ],
)
def test_call(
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
