"""The files that earlier versions gave to operators and applications still work."""

import contextlib
import sqlite3
from collections.abc import Callable

import pytest

import plumeria
import plumeria.sql
from cluster import Cluster
from launcher import spawn

Copy = Callable[..., Cluster]


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("name", ["0.1.5-setup", "0.1.6-setup"])
def test_the_output_of_setup_runs_a_cluster_and_accepts_another_client(copy_of: Copy, name: str) -> None:
    cluster = copy_of(name)
    cluster.output("lock-server", "setup", "locks", "--cluster=1=127.0.0.1:7101", "--client=later")

    # The flags replace the paths of an installed member.
    member = ["--config=locks/member-1/plumeria.toml", "--data-dir=data", "--allow-volatile", "--log-mib=4"]
    tls = "locks/member-1/tls"
    member += [f"--tls-cert={tls}/member-1.crt", f"--tls-key={tls}/member-1.key", f"--tls-ca={tls}/ca.crt"]
    member += ["--backup-file=backup"]
    cluster.running[1] = spawn([str(cluster.programs / "lock-server"), *member], cluster.log(1))

    del cluster.client_variables["LOCK_ENDPOINTS"]
    cluster.lockctl("--config=locks/operator/lockctl.toml", "init", "locks/bootstrap-code")
    clients = ["--config=locks/shop/lockctl.toml", "--credentials=locks/later/credentials"]
    if name == "0.1.6-setup":
        clients.append("--credentials=locks/shop/credentials")
    for client in clients:
        assert cluster.lockctl(client, "run", "lock", "--", "echo", "ran") == "ran\n"


def test_a_fence_rejects_a_lower_token_and_accepts_a_higher_one(copy_of: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = copy_of("0.1.3-fence")
    monkeypatch.chdir(cluster.directory)
    cluster.server_variables["LOCK_SERVER_TOKENS"] = "counter"
    cluster.serve()
    with contextlib.closing(sqlite3.connect("fence.db")) as db, plumeria.Client(cluster.addresses[1]) as client:
        ((seen, written),) = db.execute("SELECT seen, written FROM plumeria_fences WHERE name = 'account'")
        with client.lock("account") as held:
            assert held.token < written < seen
            with pytest.raises(plumeria.sql.TokenRegressed), plumeria.sql.fenced(db, held):
                pass

        for _ in range(seen):
            with plumeria.Client(cluster.addresses[1]) as other, other.lock("account"):
                pass
        with client.lock("account") as held, plumeria.sql.fenced(db, held):
            pass
        assert db.execute("SELECT seen, written FROM plumeria_fences").fetchall() == [(held.token, held.token)]
