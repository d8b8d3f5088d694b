"""Each recipe of the guide keeps all confirmed updates, wherever its holder pauses."""

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from holders import ROOT, SHORT_LEASE, Recipe, block, insert
from plumeria.sql import create_table
from recipes import NODE, RECIPES, RETRY, SHELL
from servers import until

FILES = Path(os.environ["FENCING_FILES"])
# Pauses at which the holder has the row of the fence locked.
IN_TRANSACTION = ("read", "write", "commit")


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
    can_block = hasattr(store, "dialect") and pause in IN_TRANSACTION
    first, second = race(RECIPES[kind], pause, overlap, hasattr(store, "dialect"))
    check(store, first, second, not can_block)
    if not can_block:
        refusals = ("LockLost", "the fence", "greater token", "PreconditionFailed")
        assert any(refusal in first.output for refusal in refusals), first.output


@pytest.mark.parametrize(
    "store, kind, timeout",
    [
        ("postgresql", "postgresql", "'10s'"),
        ("mysql", "mysql", "= 30"),
        ("mariadb", "mariadb", "= 30"),
    ],
    indirect=["store"],
)
def test_the_timeout_ends_the_transaction_of_a_paused_holder(
    store, start, kind, timeout
):
    shorter = RECIPES[kind].changed(timeout, "'5s'" if "s" in timeout else "= 5")
    first = start(shorter, "commit", SHORT_LEASE)
    first.wait_until_paused()
    second = start(RECIPES[kind])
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
    first = start(RETRY.changed("'10s'", "'3s'"), pause, SHORT_LEASE)
    first.wait_until_paused()
    second = start(RECIPES["postgresql"])
    assert second.finish(), second.output
    assert first.finish(), (first.process.returncode, first.output)
    assert first.output.count("holding") > 1, "the pause caused no retry"
    assert store.balance() == 80


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("pause, overlap", cases(SHELL))
def test_a_paused_script_loses_no_update(store, start, pause, overlap):
    if not shutil.which("psql"):
        pytest.skip("the recipe for a shell: no psql")
    store.run(block("Other languages", "sql"))
    first = start(SHELL, pause, SHORT_LEASE)
    first.wait_until_paused()
    second = start(SHELL, "write" if overlap else None)
    second.run_as_far_as_possible(False)
    # Only the script continues. Its lockctl is still stopped, and cannot end it.
    (first.log.parent / f"continue-{first.process.pid}").touch()
    until(lambda: "no rows returned for \\gset" in first.output, "the refusal")
    (second.log.parent / f"continue-{second.process.pid}").touch()
    check(store, first, second, True)


@pytest.mark.parametrize("store", ["valkey"], indirect=True)
def test_the_script_of_redis_tells_the_greatest_tokens_apart(store, start):
    def withdraw(token):
        recipe = RECIPES["valkey"]
        text = recipe.text.replace("held.token", str(token))
        return start(Recipe(text, recipe.pauses)).finish()

    assert [withdraw(2**53 - n) for n in (2, 1, 2)] == [True, True, False]


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_the_table_of_the_guide_is_that_of_the_helper(store):
    columns = """SELECT column_name, data_type, is_nullable
        FROM information_schema.columns
        WHERE table_name = 'plumeria_fences' ORDER BY ordinal_position"""
    store.run(block("Other languages", "sql"))
    of_guide = store.run(columns)
    store.run("DROP TABLE plumeria_fences")
    create_table(store.admin)
    assert store.run(columns) == of_guide != []


@pytest.fixture(scope="session")
def node_modules():
    if not (shutil.which("node") and shutil.which("npm")):
        pytest.skip("the recipe for Node: no node or npm")
    modules = FILES / "node/node_modules"
    if not (modules / "pg").exists():
        install = ["npm", "install", "--silent", "--prefix", modules.parent, "pg@8"]
        subprocess.run(install, check=True)
    package = modules / "plumeria"
    shutil.copytree(ROOT / "clients/node", package, dirs_exist_ok=True)
    native = Path(os.environ["LOCK_BIN"], "libplumeria_node.so")
    shutil.copy(native, package / "plumeria.node")
    return modules


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("pause, overlap", cases(NODE))
def test_a_paused_holder_in_node_loses_no_update(
    store, race, node_modules, tmp_path, pause, overlap
):
    (tmp_path / "node_modules").symlink_to(node_modules)
    store.run(block("Other languages", "sql"))
    can_block = pause in IN_TRANSACTION
    first, second = race(NODE, pause, overlap, locks_row=True)
    check(store, first, second, not can_block)
    assert can_block or "has a greater token" in first.output


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_a_program_in_node_survives_the_timeout_of_its_transaction(
    store, start, node_modules, tmp_path
):
    (tmp_path / "node_modules").symlink_to(node_modules)
    store.run(block("Other languages", "sql"))
    slow_call = "await new Promise((resolve) => db.once('end', resolve));"
    recipe = NODE.changed("10_000", "1000")
    recipe = recipe.changed("const { rows }", f"{slow_call} const {{ rows }}")
    handler = "}).catch(() => console.log('handled'));\nawait db.end"
    holder = start(recipe.changed("});\nawait db.end", handler))
    assert not holder.finish()
    assert "handled" in holder.output.splitlines(), holder.output
    assert store.balance() == 100


RUST_MANIFEST = """
[package]
name = "recipe"
edition = "2024"
[dependencies]
postgres = "0.19"
[profile.dev]
debug = false
[workspace]
"""
RUST_MAIN = """
fn pause(at: &str) {
    if std::env::var("PAUSE").is_ok_and(|chosen| chosen == at) {
        let process = std::process::id().to_string();
        let stop = ["-c", "kill -STOP $0", &process];
        std::process::Command::new("sh").args(stop).status().unwrap();
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("DATABASE_URL")?;
    let mut db = postgres::Client::connect(&url, postgres::NoTls)?;
    println!("holding");
    withdraw(&mut db, "accounts/7", std::env::var("TOKEN")?.parse()?)?;
    println!("done");
    Ok(())
}
"""
RUST_PAUSES = {
    "start": "db.transaction()",
    "read": "SELECT balance",
    "write": "UPDATE accounts",
    "commit": "commit()",
}


@pytest.fixture(scope="session")
def rust_program():
    if not shutil.which("cargo"):
        pytest.skip("the recipe for Rust: no cargo")
    text = block("Rust", "rust")
    for pause, line in RUST_PAUSES.items():
        text = insert(text, line, f'pause("{pause}");')
    crate = FILES / "rust"
    (crate / "src").mkdir(parents=True, exist_ok=True)
    (crate / "Cargo.toml").write_text(RUST_MANIFEST)
    (crate / "src/main.rs").write_text(text + RUST_MAIN)
    subprocess.run(
        ["cargo", "build", "-q", "--target-dir=target"], cwd=crate, check=True
    )
    return crate / "target/debug/recipe"


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("overlap", [False, True])
@pytest.mark.parametrize("pause", RUST_PAUSES)
def test_a_paused_holder_in_rust_loses_no_update(
    store, race, rust_program, pause, overlap
):
    """The recipe is a function of the token, so this test chooses the tokens."""

    tokens = iter([33, 34])

    class RustRecipe(Recipe):
        def source(self, pause, lease):
            return f"PAUSE={pause} TOKEN={next(tokens)} exec '{rust_program}'"

        def command(self, path):
            return ["sh", path]

    store.run(block("Other languages", "sql"))
    can_block = pause in IN_TRANSACTION
    first, second = race(RustRecipe("", {}), pause, overlap, locks_row=True)
    check(store, first, second, not can_block)
    assert can_block or "has a greater token" in first.output
