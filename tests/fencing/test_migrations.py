"""Tools that compare a schema with the database leave the fence table alone."""

import subprocess

import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

import servers
from drivers import node
from plumeria.sql import create_table, sqlalchemy_table
from test_helper import Paused, engine, on, passes

DRIZZLE = """
import * as core from 'drizzle-orm/{}-core';
import {{ drizzleTable }} from '../sql.js';
export const fences = drizzleTable(core);
"""


@on()
@pytest.mark.parametrize("creator", ["library", "metadata"])
def test_alembic_proposes_no_change(store, creator):
    store.run("DROP TABLE accounts")
    metadata = sqlalchemy.MetaData()
    sqlalchemy_table(metadata, store.dialect)
    with engine(store).begin() as db:
        (create_table if creator == "library" else metadata.create_all)(db)
    assert passes(store.connect(), Paused(34))
    with engine(store).connect() as db:
        changes = compare_metadata(MigrationContext.configure(db), metadata)
    assert "plumeria_fences" not in str(changes)


@on("postgresql", "mysql")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("creator", ["library", "drizzle"])
def test_drizzle_push_keeps_the_tokens(store, creator):
    try:
        directory = node.build()
    except servers.Missing as missing:
        pytest.skip(str(missing))
    (directory / "schema.js").write_text(
        DRIZZLE.format(store.dialect.replace("postgresql", "pg"))
    )
    command = ["node_modules/.bin/drizzle-kit", "push", "--schema=schema.js", "--force"]
    command += [f"--dialect={store.dialect}", f"--url={store.url}"]
    command += ["--tablesFilter=plumeria_fences"]

    def push():
        return subprocess.check_output(command, cwd=directory, text=True)

    create_table(store.admin) if creator == "library" else push()
    assert passes(store.connect(), Paused(34))
    assert "No changes detected" in push()
    assert not passes(store.connect(), Paused(33))
