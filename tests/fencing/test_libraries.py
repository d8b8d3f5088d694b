"""Fence tests for Node, Rust and Spring that the scenarios cannot express."""

import re
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import servers
import stores
from adapters import wants_all
from drivers import java, node, rust
from holders import ROOT
from plumeria.sql import create_table
from samples import samples
from test_applications import Worker

# A test may have to build its application first.
pytestmark = pytest.mark.timeout(1800)
# The file that runs the sample of each page.
SAMPLES = {
    "node": "sqltest/checks.mjs",
    "rust": "examples/fence-driver/checks.rs",
    "java": "sqltest/src/main/java/bank/Bank.java",
}


@pytest.fixture
def variables(store: stores.Postgresql) -> Iterator[dict[str, str]]:
    """Points an application at an empty database and a new cluster."""
    store.run("CREATE DATABASE checks")
    with servers.lock_cluster(1) as cluster:
        url = f"{store.url.rpartition('/')[0]}/checks"
        yield {"DATABASE_URL": url, "LOCK_ENDPOINTS": cluster.endpoints}
    store.run("DROP DATABASE checks WITH (FORCE)")


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("language", ["node", "rust"])
def test_the_library_checks_pass(language: str, variables: dict[str, str]) -> None:
    try:
        if language == "rust":
            command = [*rust.command("sqlx"), "checks"]
        else:
            command = ["node", str(node.build() / "checks.mjs")]
            command += ["sqlite"] if wants_all() else []
    except servers.Missing as missing:
        pytest.skip(str(missing))
    environment = servers.clean_environment(**variables)
    subprocess.run(command, env=environment, check=True, timeout=servers.TIMEOUT)


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize(
    "adapter",
    [name for name, dialects in node.ADAPTERS.items() if "postgresql" in dialects]
    if wants_all()
    else ["pg", "postgres_js", "postgres_js_3", "kysely_oldest", "prisma"],
)
def test_node_sends_no_statement_after_its_transaction_ends(
    adapter: str, variables: dict[str, str]
) -> None:
    try:
        command = node.command(adapter, "late.mjs")
    except servers.Missing as missing:
        pytest.skip(str(missing))
    environment = servers.clean_environment(**variables)
    subprocess.run(command, env=environment, check=True, timeout=servers.TIMEOUT)


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_a_prisma_query_sees_its_tenant_or_is_rejected(
    variables: dict[str, str],
) -> None:
    try:
        command = node.command("prisma", "tenants.mjs")
    except servers.Missing as missing:
        pytest.skip(str(missing))
    environment = servers.clean_environment(**variables)
    subprocess.run(command, env=environment, check=True, timeout=servers.TIMEOUT)


if wants_all():

    @pytest.mark.parametrize("store", ["postgresql"], indirect=True)
    @pytest.mark.parametrize("runtime", ["bun", "deno"])
    def test_another_runtime_takes_a_lock_and_guards_its_fence(
        runtime: str, variables: dict[str, str], tmp_path: Path
    ) -> None:
        try:
            command = node.in_runtime(runtime)
        except servers.Missing as missing:
            pytest.skip(str(missing))
        # Neither runtime may contact its vendor.
        variables |= {"DO_NOT_TRACK": "1", "DENO_NO_UPDATE_CHECK": "1"}
        environment = servers.clean_environment(HOME=str(tmp_path), **variables)
        subprocess.run(command, env=environment, check=True, timeout=servers.TIMEOUT)


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
@pytest.mark.parametrize("open_in_view", [True, False])
def test_spring_refuses_stale_entities_and_survives_a_broken_connection(
    store: stores.Postgresql, cluster: servers.LockCluster, open_in_view: bool
) -> None:
    try:
        command = [*java.application("spring"), "--plumeria.lease=1h"]
    except servers.Missing as missing:
        pytest.skip(str(missing))
    command.append(f"--spring.jpa.open-in-view={open_in_view}")
    create_table(store.admin)
    worker = store.closes(Worker(command, store.url, cluster.endpoints))
    servers.until(worker.listens, "the application")

    def post(path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{worker.port}/{path}", b"") as response:
            return str(response.read().decode())

    if open_in_view:
        assert "save them first" in post("mistakes/before")
        assert "load the entity again" in post("mistakes/inside")
    assert "may be stale" in post("mistakes/merge")
    assert "Hibernate up to version" in post("linkage")
    post("accounts/7/increment")
    assert store.balance() == 101
    assert post("retries/false") == "RecoverableDataAccessException"
    assert post("retries/true") == "LockLostException"
    assert store.balance() == 103
    post("accounts/8")
    assert store.run("SELECT balance FROM accounts WHERE id = 8") == [(0,)]
    post("progress")
    assert store.run("SELECT balance FROM accounts ORDER BY id") == [(106,), (3,)]
    post("listener")
    assert store.balance() == 108
    store.run("SELECT 1 FROM plumeria_fences FOR UPDATE", store.connect())
    assert post("timeout") == "timed out"


@pytest.mark.parametrize("language", SAMPLES)
def test_the_documented_sample_is_in_the_tests(language: str) -> None:
    blocks = samples(f"docs/clients/{language}.md")
    (sample,) = [block for block in blocks if re.search(r"fenced[(.]", block)]
    tested = (ROOT / "clients" / language / SAMPLES[language]).read_text()
    assert re.sub(r"import .*|\s", "", sample) in re.sub(r"\s", "", tested)


def test_the_node_samples_of_the_reference_are_in_the_tests() -> None:
    blocks = samples("docs/reference/fences.md", "js")
    for sample, file in zip(blocks, ["tenants.mjs", "adapters.mjs"], strict=True):
        tested = (ROOT / "clients/node/sqltest" / file).read_text()
        tested = tested.replace("ignore", "() => {}")
        assert re.sub(r"\s", "", sample) in re.sub(r"/\*\*.*?\*/|\s", "", tested)
