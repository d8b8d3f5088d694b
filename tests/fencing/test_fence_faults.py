"""The guide's example, with writes that arrive late and with a lost cluster."""

import shutil

import pytest

import servers
from holders import SHORT_LEASE
from plumeria.sql import Adapter, StaleToken, create_table, fenced
from recipes import RECIPES

pytestmark = pytest.mark.parametrize("store", ["postgresql"], indirect=True)
RECIPE = RECIPES["postgresql"]


def test_a_write_that_outlives_its_section_is_rejected_after_later_acquisitions(
    store, client, name
):
    create_table(store.admin)
    db, slow = store.connect(), store.connect()

    def withdraw():
        with client.lock(name) as held, fenced(db, held):
            store.run(f"UPDATE accounts SET balance = {store.balance(db) - 10}", db)

    def run_late(_, statement, values):
        """The first statement stays in flight until three more critical sections have
        finished.
        """
        if lock.locked():
            lock.release()
            for _ in range(3):
                withdraw()
        return slow.execute(statement, values).fetchall()

    lock = client.lock(name)
    assert lock.acquire()
    with fenced(db, lock.held):
        balance = store.balance(db)
    delayed = Adapter("postgresql", slow.transaction, run_late)
    with pytest.raises(StaleToken), fenced(delayed, lock.held):
        store.run(f"UPDATE accounts SET balance = {balance - 10}", slow)
    assert store.balance() == 70


def test_the_error_after_losing_a_cluster_leads_to_a_working_restore(store, start):
    with servers.lock_cluster(3) as locks:

        def withdraw():
            holder = start(RECIPE, endpoints=locks.endpoints)
            holder.finish()
            return holder

        assert withdraw().finish()

        # As if the clock had been wrong: only the floor is above this token.
        store.run(f"UPDATE plumeria_fences SET seen = {2**51}")
        locks.lose_all_data()
        locks.start()
        locks.wait_until_ready()
        refused = withdraw()
        assert not refused.finish()
        assert "TokenRegressed" in refused.output
        assert "lock-server restore --token-floor N" in refused.output

        ((greatest,),) = store.run("SELECT MAX(seen) FROM plumeria_fences")
        locks.terminate(1)
        locks.kill()
        for member in (2, 3):
            shutil.rmtree(locks.data(member))
        locks.restore(
            f"--old-data-dir={locks.data(1)}",
            f"--token-floor={greatest}",
            f"--max-lease={SHORT_LEASE}s",
        )
        locks.start()
        servers.until(
            lambda: "3 of 3 members in sync" in locks.lockctl("status").stdout,
            "the copies of the other members",
        )
        locks.kill(1)
        restored = withdraw()
        assert restored.finish(), restored.output
    assert store.balance() == 80
