"""Each recipe of the guide keeps all confirmed updates, wherever its holder pauses."""

import shutil
import time
from contextlib import contextmanager
from dataclasses import replace

import pytest

from holders import SHORT_LEASE, Recipe, block
from plumeria.sql import create_table
from recipes import RECIPES, RETRY, SHELL
from servers import until

# The sections of the guide that show the error of a late write, by the kind of store.
HEADINGS = {"valkey": "Redis and Valkey", "s3": "S3"}


def prepare_for_psql(store):
    if not shutil.which("psql"):
        pytest.skip("the recipe for a shell: no psql")
    create_table(store.admin)


@contextmanager
def short_timeouts(store):
    """New connections to PostgreSQL have the guide's settings, with 3 s for 10 s."""
    if store.dialect != "postgresql":
        yield
        return
    settings = block("End a paused transaction", "sql")
    store.run(settings.replace("ROLE app", "ROLE test").replace("'10s'", "'3s'"))
    try:
        yield
    finally:
        store.run("ALTER ROLE test RESET ALL")


def cases(recipe):
    return [(pause, overlap) for pause in recipe.pauses for overlap in (False, True)]


def check(store, first, second, is_first_refused):
    outputs = first.output + second.output
    assert second.finish(), outputs
    assert not (is_first_refused and first.finish()), outputs
    assert store.balance() == 90 - 10 * first.finish(), outputs


@pytest.mark.parametrize(
    "store, kind, pause, overlap",
    [(kind, kind, *case) for kind, recipe in RECIPES.items() for case in cases(recipe)],
    indirect=["store"],
)
def test_a_paused_holder_loses_no_update(store, race, kind, pause, overlap):
    can_block = pause == "commit"
    first, second = race(RECIPES[kind], pause, overlap)
    check(store, first, second, not can_block)
    if not can_block:
        refusals = (
            "LockLost",
            "the fence",
            "TokenRegressed",
            "greater token",
            "PreconditionFailed",
        )
        assert any(refusal in first.output for refusal in refusals), first.output
    if kind in HEADINGS and pause == "write":
        assert block(HEADINGS[kind], "text") in first.output, first.output


@pytest.mark.parametrize(
    "store, recipe",
    [
        ("postgresql", RECIPES["postgresql"]),
        ("mysql", RECIPES["mysql"]),
        ("mariadb", RECIPES["mariadb"]),
    ],
    indirect=["store"],
)
def test_the_timeout_ends_the_transaction_of_a_paused_holder(store, start, recipe):
    shorter = replace(recipe, text=recipe.text.replace("= 30", "= 5"))
    with short_timeouts(store):
        first = start(shorter, "commit", SHORT_LEASE)
        first.wait_until_paused()
    second = start(recipe)
    assert second.finish(), second.output
    check(store, first, second, True)
    assert "InterfaceError" not in first.output


@pytest.mark.parametrize("store", ["mysql", "mariadb"], indirect=True)
def test_the_wait_for_the_lock_can_exceed_the_timeout_of_mysql(store, start, client):
    with client.lock("accounts/7"):
        holder = start(RECIPES["mysql"].changed("= 30", "= 3"))
        until(lambda: client.inspect("accounts/7").waiters, "the waiter")
        time.sleep(4)
    assert holder.finish(), holder.output


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("pause", RETRY.pauses)
def test_a_retry_withdraws_once(store, start, pause):
    store.run("DROP TABLE IF EXISTS payments")
    store.run("CREATE TABLE payments (id UUID PRIMARY KEY)")
    with short_timeouts(store):
        first = start(RETRY, pause, SHORT_LEASE)
        first.wait_until_paused()
    second = start(RECIPES["postgresql"])
    assert second.finish(), second.output
    assert first.finish(), (first.process.returncode, first.output)
    assert first.output.count("holding") > 1, "the pause caused no retry"
    assert store.balance() == 80


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("pause, overlap", cases(SHELL))
def test_a_paused_script_loses_no_update(store, start, pause, overlap):
    prepare_for_psql(store)
    first = start(SHELL, pause, SHORT_LEASE)
    first.wait_until_paused()
    second = start(SHELL, "write" if overlap else None)
    second.run_as_far_as_possible(False)
    # Only the script continues. Its lockctl is still stopped, and cannot end it.
    (first.log.parent / f"continue-{first.process.pid}").touch()
    until(lambda: "no rows returned for \\gset" in first.output, "the refusal")
    (second.log.parent / f"continue-{second.process.pid}").touch()
    check(store, first, second, True)
    assert block("Shell", "text") in first.output, first.output


@pytest.mark.parametrize("store", ["valkey"], indirect=True)
def test_the_script_of_redis_tells_the_greatest_tokens_apart(store, start):
    def withdraw(token):
        recipe = RECIPES["valkey"]
        text = recipe.text.replace("held.token", str(token))
        return start(Recipe(text, recipe.pauses)).finish()

    assert [withdraw(2**53 - n) for n in (2, 1, 2)] == [True, True, False]


@pytest.mark.parametrize(
    "store, recipe, token, refusal",
    [
        ("valkey", RECIPES["valkey"], "held.token", "STALE"),
        ("s3", RECIPES["s3"], "held.token", "greater token"),
        ("postgresql", SHELL, "$LOCK_TOKEN", "no rows returned"),
    ],
    indirect=["store"],
)
def test_an_unused_fence_refuses_token_0(store, start, recipe, token, refusal):
    if recipe is SHELL:
        prepare_for_psql(store)
    holder = start(replace(recipe, text=recipe.text.replace(token, "0")))
    assert not holder.finish()
    assert refusal in holder.output
    assert store.balance() == 100
