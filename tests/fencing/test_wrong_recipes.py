"""Recipes that look right. Each must lose an update, which also proves the harness."""

import pytest

from holders import Recipe
from plumeria.sql import create_table
from recipes import RECIPES
from stores import SQL

MYSQL = 'db = pymysql.connect(read_default_file=os.environ["MYSQL_OPTIONS_FILE"])'
CONNECT = {
    "mysql": f"{MYSQL}; create_table(db)",
    "mariadb": f"{MYSQL}; create_table(db)",
}


def both_are_confirmed_and_one_is_lost(store, race, recipe, pause, overlap):
    first, second = race(recipe, pause, overlap)
    assert first.finish() and second.finish(), first.output + second.output
    assert store.balance() == 90


def sql_recipe(kind, body):
    """A recipe with the imports of the guide. `run` commits nothing."""
    opening = RECIPES[kind].text.partition("with client.lock")[0]
    text = f"""{opening}
from plumeria.sql import fenced
{CONNECT.get(kind, "")}
cursor = db.cursor()
def run(statement):
    cursor.execute(statement)
    return cursor.fetchone()[0] if cursor.description else cursor.rowcount
READ = "SELECT balance FROM accounts"

with client.lock("accounts/7") as held:
    token = held.token
    pass  # start
{body}
    db.commit()
    print("done")
"""
    return Recipe(text, {"start": "# start", "write": "# write"})


def kinds(*names):
    return pytest.mark.parametrize(
        "store, kind", [(name, name) for name in names], indirect=["store"]
    )


@kinds(*SQL)
def test_a_token_only_in_the_write_loses_an_update(store, race, kind):
    store.run("ALTER TABLE accounts ADD token BIGINT DEFAULT 0")
    body = """
    balance = run(READ)
    db.commit()
    change = f"balance = {balance - 10}, token = {token}"  # write
    assert run(f"UPDATE accounts SET {change} WHERE token <= {token}") == 1"""
    both_are_confirmed_and_one_is_lost(
        store, race, sql_recipe(kind, body), "write", True
    )


@kinds("postgresql", "mysql", "mariadb")
def test_a_select_from_the_fence_table_loses_an_update(store, race, kind):
    create_table(store.admin)
    uses = ", 0" if store.dialect == "mysql" else ""
    store.run(f"INSERT INTO plumeria_fences VALUES ('accounts/7', -1, 0, 0{uses})")
    body = """
    run("BEGIN")
    assert run("SELECT seen FROM plumeria_fences") <= token
    balance = run(READ)
    run(f"UPDATE accounts SET balance = {balance - 10}")  # write
    run(f"UPDATE plumeria_fences SET seen = {token}")"""
    recipe = sql_recipe(kind, body)
    both_are_confirmed_and_one_is_lost(store, race, recipe, "write", False)


@kinds(*SQL)
def test_a_fence_that_commits_at_once_loses_an_update(store, race, kind):
    body = """
    with fenced(db, held):
        pass
    balance = run(READ)
    db.commit()
    run(f"UPDATE accounts SET balance = {balance - 10}")  # write"""
    both_are_confirmed_and_one_is_lost(
        store, race, sql_recipe(kind, body), "write", False
    )


@pytest.mark.parametrize("store", ["mysql", "mariadb"], indirect=True)
def test_a_plain_upsert_after_an_earlier_read_loses_an_update_in_mysql(store):
    create_table(store.admin)

    def withdraw(db, token):
        store.run(
            f"INSERT INTO plumeria_fences VALUES ('a', -1, {token}, 0, 0) "
            f"ON DUPLICATE KEY UPDATE seen = GREATEST(seen, {token})",
            db,
        )
        assert store.run("SELECT seen FROM plumeria_fences", db) == [(token,)]
        store.run(f"UPDATE accounts SET balance = {store.balance(db) - 10}", db)
        db.commit()

    first, second = store.connect(), store.connect()
    # Newer versions of MariaDB can refuse the write themselves.
    if store.run("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        store.run("SET innodb_snapshot_isolation = OFF", second)
    store.balance(second)
    withdraw(first, 33)
    withdraw(second, 34)
    assert store.balance() == 90


@pytest.mark.parametrize("store", ["mysql", "mariadb"], indirect=True)
def test_the_row_count_of_a_repeated_stamp_refuses_the_valid_holder_in_mysql(store):
    store.run("ALTER TABLE accounts ADD token BIGINT DEFAULT 0")
    stamp = "UPDATE accounts SET token = 33 WHERE token <= 33"
    assert [store.admin.cursor().execute(stamp) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize("store", ["valkey"], indirect=True)
def test_a_read_without_the_script_loses_an_update_in_redis(store, race):
    read = 'fenced(keys, [held.token, "GET"])'
    plain = 'fenced.registered_client.execute_command(*["GET"], keys[1])'
    recipe = RECIPES["valkey"].changed(read, plain)
    both_are_confirmed_and_one_is_lost(store, race, recipe, "write", True)


@pytest.mark.parametrize("store", ["s3"], indirect=True)
def test_a_token_in_the_metadata_does_not_refuse_a_late_write_in_s3(store, race):
    recipe = RECIPES["s3"].changed('    account["token"] = held.token\n', "")
    recipe = recipe.changed("IfMatch=", 'Metadata={"token": str(held.token)}, IfMatch=')
    first, second = race(recipe, "write", True)
    assert first.finish(), first.output
    assert "PreconditionFailed" in second.output
