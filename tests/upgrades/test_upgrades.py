"""Upgrades clusters under load, and rolls them back.

A member of the earlier version must keep all locks and marks, or refuse to start. It must not refuse while the cluster
has used only features that it knows.
"""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from clients import UNAVAILABLE, Holdings, Load
from launcher import until
from members import ALL, Cluster, Version

# The members that are rolled back together. All three come first, so that no restart of the new version has touched
# their stores. Member 3 is the witness, if there is one.
ROLLBACKS = [(1, 2, 3), (1, 2), (1,)]
ROLLBACKS_WITH_WITNESS = [*ROLLBACKS, (2, 3), (3,)]
# This many sets of 64 long names fill a log of 4 MiB, whose first ops then remain only in a snapshot.
SETS_TO_FILL_LOG = 140
# Earlier clients see a note as part of the holder's name, which has a lower limit.
LONGEST_NOTE = "n" * 512


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


@dataclass
class Upgrade:
    old: Version
    new: Version
    cluster: Cluster
    holdings: Holdings
    load: Load

    def check(self, refusing: tuple[int, ...] = (), outdated: int | None = None) -> None:
        """Checks that exactly these members end, and that a remaining majority serves and has forgotten nothing.

        The member `outdated` runs, but need not count for a majority.
        """
        self.cluster.settle(outdated)
        if len(self.cluster.alive() - {outdated}) >= 2:
            self.holdings.check()
            self.load.check()
        until(lambda: self.cluster.alive().isdisjoint(refusing), f"the members {refusing} to refuse")
        ended = {member: self.cluster.running[member].returncode for member in self.cluster.ended()}
        assert ended == dict.fromkeys(refusing, 2), f"members ended with these statuses: {ended}"
        for member in refusing:
            assert re.search(
                "^lock-server: .*(format|another release)", self.cluster.log(member).read_text(), re.MULTILINE
            )

    def restart(self, member: int, version: Version) -> None:
        self.cluster.stop([member], signal.SIGTERM)
        self.cluster.start([member], version)
        self.check()

    def upgrade_members(self) -> None:
        """A feature that one member lacks must be refused or replaced, because that member would stop."""
        for member in ALL:
            for flag in ("--value=v", "--limit=1", "--once-per=1h"):
                self.cluster.lockctl("run", flag, f"mixed/{member}", "--", "true")
            self.check_reservations_are_refused()
            self.restart(member, self.new)

    def check_reservations_are_refused(self) -> None:
        def is_refused(*words: str) -> bool:
            result = self.cluster.lockctl(*words)
            # A failover can cause the same status.
            assert result.returncode == UNAVAILABLE, result
            return "upgrade" in result.stderr

        if not self.old.has("--as "):
            until(lambda: is_refused("reserve", "early", "--as=ann", "--forever"), "the refusal of a reservation")
            until(lambda: is_refused("run", "--as=ann", "early", "--", "true"), "the refusal of a borrower")

    def wait_behind_reservation(self, name: str, token: int, *flags: str) -> None:
        """A client of the earlier version gets the lock or permit only after the reservation."""
        cluster = self.cluster

        def row() -> dict[str, list[dict[str, int]]]:
            rows = json.loads(cluster.ask("semaphores" if flags else "locks", name, "--json", version=self.old))
            return dict(rows[0])

        with ThreadPoolExecutor() as threads:
            waiter = threads.submit(cluster.ask, "run", *flags, name, "--", "printenv", "LOCK_TOKEN", version=self.old)
            until(lambda: row()["waiters"], f"a waiter for {name}")
            assert [it["token"] for it in row()["holders"]] == [token], row()
            assert not waiter.done(), waiter.result()
            cluster.ask("unreserve", name, "--as=ann")
            assert int(waiter.result()) > token

    def roll_back(self, stage: str, is_possible: bool, witness_refuses: bool = True) -> None:
        self.check()
        for members in ROLLBACKS_WITH_WITNESS if self.cluster.witness else ROLLBACKS:
            say(f"  {stage}: the earlier version must {'serve' if is_possible else 'refuse'} on {list(members)}")
            self.cluster.stop(members)
            self.cluster.start(members, self.old)
            if is_possible:
                self.check()
            elif witness_refuses or self.cluster.witness not in members:
                self.check(refusing=members)
            else:
                self.check(tuple(it for it in members if it != self.cluster.witness), outdated=self.cluster.witness)
            self.cluster.stop(members)
            self.cluster.start(members, self.new)
            self.check()

    def replace_disk(self, member: int, version: Version) -> None:
        self.cluster.stop([member])
        shutil.rmtree(self.cluster.data(member))
        flags = ["--all"] if self.old.has("--all") else []
        for _ in range(SETS_TO_FILL_LOG):
            self.cluster.ask("run", *flags, *(f"{number:0255}" for number in range(64)), "--", "true", version=self.old)
        self.cluster.start([member], version)
        log = self.cluster.log(member)
        until(lambda: re.search("installed_op=[1-9]", log.read_text()), f"a snapshot on member {member}")
        self.check()


@contextlib.contextmanager
def under_load(old: Version, new: Version, creator: Version, witness: int | None) -> Iterator[Upgrade]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="plumeria-upgrade-")))
        cluster = Cluster(directory, new, witness)
        holdings = Holdings(cluster)
        stack.callback(cluster.stop, cluster.running)
        stack.callback(holdings.kill)
        try:
            cluster.start(ALL, creator)
            cluster.settle()
            holdings.use_features(old, "old")
            load = Load(cluster, (old, new))
            stack.callback(load.stop)
            yield Upgrade(old, new, cluster, holdings, load)
            holdings.hand_over()
        except Exception:
            for log in sorted(directory.glob("member-*.log")):
                print(f"== {log.name}", *log.read_text().splitlines()[-20:], sep="\n")
            raise


@pytest.mark.parametrize("witness", [None, 3], ids=["replicas", "witness"])
def test_rollbacks_keep_all_locks_and_marks(old: Version, new: Version, witness: int | None) -> None:
    with under_load(old, new, old, witness) as upgrade:
        upgrade.upgrade_members()
        upgrade.holdings.hold(new, "upgraded")
        upgrade.check_reservations_are_refused()
        upgrade.roll_back("all members are upgraded", is_possible=True)

        before = {member: upgrade.cluster.snapshots(member) for member in ALL if member != witness}
        upgrade.holdings.use_features(new, "new")
        # The last features that turn on at their first use came together with this flag. Their marker is a snapshot,
        # which follows that use. A witness executes no ops and has no such marker.
        if not old.has("--schedule"):
            until(lambda: all(upgrade.cluster.snapshots(it) > before[it] for it in before), "a marker on each replica")
        upgrade.roll_back("a new client has run a job", is_possible=old.has("--schedule"), witness_refuses=False)

        upgrade.cluster.ask("upgrade", "--yes")
        upgrade.holdings.use_features(new, "enabled/new")
        upgrade.holdings.use_features(old, "enabled/old")
        kinds = {"reserved/lock": [], **({"reserved/permit": ["--limit=1"]} if old.has("--limit") else {})}
        reserve = ("reserve", "--as=ann", "--forever", "--json", f"--note={LONGEST_NOTE}")
        tokens = {name: json.loads(upgrade.cluster.ask(*reserve, *kinds[name], name))["token"] for name in kinds}
        upgrade.roll_back("the operator has enabled all features", is_possible=old.knows_all_ops())
        for name, flags in kinds.items():
            say(f"  a client of the earlier version waits for {name}")
            upgrade.wait_behind_reservation(name, tokens[name], *flags)


def test_a_new_cluster_is_rolled_back_or_refused(old: Version, new: Version) -> None:
    with under_load(old, new, new, witness=3) as upgrade:
        upgrade.roll_back("the new version has created the cluster", is_possible=old.knows_all_ops())


def test_the_versions_exchange_snapshots(old: Version, new: Version) -> None:
    with under_load(old, new, old, witness=None) as upgrade:
        say("  the earlier version sends a snapshot to the new one")
        upgrade.replace_disk(1, new)
        upgrade.restart(2, new)
        say("  the new version sends a snapshot to the earlier one")
        upgrade.replace_disk(3, old)
        say("  the earlier version opens snapshots that the new one has written")
        upgrade.restart(1, old)
        upgrade.restart(2, old)


def test_a_cluster_keeps_its_counter_tokens(old: Version, new: Version) -> None:
    """A changed schedule fails until the operator upgrades the cluster, which keeps its small tokens."""
    if old.has("--transfer"):
        # A pass would claim a check, and CI refuses a skip.
        pytest.xfail("the clusters of this version need no such upgrade")
    with under_load(old, new, old, witness=None) as upgrade:
        cluster = upgrade.cluster
        cluster.stop(ALL)
        cluster.start(ALL, new, "--tokens=counter")
        upgrade.check()
        cluster.ask("run", "--once-per=366d", "changed", "--", "true")
        # The next period has to begin after that run.
        time.sleep(1)
        changed = ("run", "--once-per=1s", "changed", "--", "printenv", "LOCK_TOKEN")
        assert cluster.lockctl(*changed).returncode == 78
        cluster.ask("upgrade", "--yes")
        assert int(cluster.ask(*changed, version=old if old.has("--once-per") else new)) < 2**31
        upgrade.roll_back("the operator has enabled all features but clock tokens", is_possible=False)
