"""Every store advances to level 10 automatically, and keeps its kind of tokens."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

import builds
from cluster import Cluster
from test_locks import STORES, next_token

COUNTER_STORES = {"0.1.0-locks", "0.1.0-ring", "0.1.1-values", "0.1.2-permits", "0.1.3-runs", "0.1.4-counter"}
# Clock tokens are microseconds since 1970.
CLOCK_TOKEN_MIN = 10**15


@pytest.mark.parametrize("name", STORES)
def test_a_store_upgrades_to_level_10_and_keeps_its_token_kind(copy_of: Callable[..., Cluster], name: str) -> None:
    cluster = copy_of(name)
    cluster.serve()
    tokens = [json.loads(cluster.lockctl("reserve", "new/reserved", "--as=ann", "--forever", "--json"))["token"]]

    # A later view starts with a different op from the one that raises the level.
    cluster.stop(cluster.running)
    cluster.serve()
    tokens.append(next_token(cluster, "new/lock"))

    for token in tokens:
        assert token < 2**31 if name in COUNTER_STORES else token > CLOCK_TOKEN_MIN


def test_only_the_operator_switches_a_store_to_clock_tokens(copy_of: Callable[..., Cluster]) -> None:
    cluster = copy_of("0.1.0-locks")
    cluster.serve()
    assert next_token(cluster, "new") < 2**31
    cluster.lockctl("upgrade", "--yes")
    assert next_token(cluster, "new") > CLOCK_TOKEN_MIN


def test_a_new_cluster_issues_clock_tokens(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, builds.PROGRAMS, size=3)
    try:
        cluster.serve()
        assert next_token(cluster, "new") > CLOCK_TOKEN_MIN
    finally:
        cluster.kill()
