"""Upgrades clusters from the previous version under load, and rolls them back."""

import contextlib
import re
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

import builds
from clients import Holdings, Load
from launcher import until
from members import ALL, Cluster, Version

# The members that are rolled back together. All three come first, so that no restart of the new version has touched
# their stores. Member 3 is the witness, if there is one.
ROLLBACKS = [(1, 2, 3), (1, 2), (1,)]
ROLLBACKS_WITH_WITNESS = [*ROLLBACKS, (2, 3), (3,)]
# This many sets of 64 long names fill a log of 4 MiB, whose first ops then remain only in a snapshot.
SETS_TO_FILL_LOG = 140


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


@dataclass
class Upgrade:
    old: Version
    new: Version
    cluster: Cluster
    holdings: Holdings
    load: Load

    def check(self) -> None:
        """Checks that the cluster is available, has lost nothing, and has the same state on all replicas."""
        self.cluster.settle()
        self.holdings.check()
        self.load.check()
        self.cluster.settle()

    def restart(self, member: int, version: Version) -> None:
        self.cluster.stop([member], signal.SIGTERM)
        self.cluster.start([member], version)
        self.check()

    def promote(self, member: int) -> None:
        self.cluster.ask("members", "promote", str(member))
        self.check()

    def roll_back(self) -> None:
        self.check()
        for members in ROLLBACKS_WITH_WITNESS if self.cluster.witness else ROLLBACKS:
            say(f"  the previous version runs on {list(members)}")
            for version in (self.old, self.new):
                self.cluster.stop(members)
                self.cluster.start(members, version)
                self.check()

    def replace_disk(self, member: int, version: Version) -> None:
        self.cluster.stop([member])
        shutil.rmtree(self.cluster.data(member))
        names = [f"{number:0255}" for number in range(64)]
        for _ in range(SETS_TO_FILL_LOG):
            self.cluster.ask("run", "--all", *names, "--", "true", version=self.old)
        self.cluster.start([member], version)
        log = self.cluster.log(member)
        until(lambda: re.search("installed_op=[1-9]", log.read_text()), f"a snapshot on member {member}")
        self.check()


@contextlib.contextmanager
def under_load(
    old: Version, new: Version, first: Version, witness: int | None = None, fixture: str | None = None
) -> Iterator[Upgrade]:
    """Starts version `first` on all members, with either empty directories or a fixture's."""
    with contextlib.ExitStack() as stack:
        # /tmp can be on tmpfs, where a member rejects a fixture's store.
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=builds.cache("upgrades"))))
        cluster = Cluster(directory, new, witness)
        holdings = Holdings(cluster)
        stack.callback(cluster.stop, cluster.running)
        stack.callback(holdings.kill)
        try:
            if fixture:
                cluster.unpack(fixture)
            cluster.start(ALL, first)
            cluster.settle()
            holdings.unattended = holdings.tokens()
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
def test_an_upgrade_and_rollbacks_keep_all_holdings(old: Version, new: Version, witness: int | None) -> None:
    with under_load(old, new, old, witness) as upgrade:
        upgrade.holdings.reserve(old, "old/reserved")
        for member in ALL:
            upgrade.restart(member, new)
            upgrade.promote(1)
            upgrade.holdings.use_features(new, f"new/{member}")
            upgrade.holdings.reserve(new, f"new/{member}/reserved")
        upgrade.roll_back()


def test_a_cluster_with_counter_tokens_keeps_them(old: Version, new: Version) -> None:
    with under_load(old, new, old, fixture="0.1.0-locks") as upgrade:
        holdings = upgrade.holdings
        assert "early/lock" in holdings.unattended
        for member in ALL:
            upgrade.restart(member, new)
        holdings.use_features(new, "new")
        upgrade.roll_back()
        holdings.hold(new, "last")
        assert holdings.holders[-1].token < 2**31, "the cluster has switched to clock tokens"


def test_a_new_cluster_can_be_rolled_back(old: Version, new: Version) -> None:
    with under_load(old, new, new, witness=3) as upgrade:
        upgrade.roll_back()


def test_old_and_new_versions_can_exchange_snapshots(old: Version, new: Version) -> None:
    with under_load(old, new, old) as upgrade:
        say("  the previous version sends a snapshot to the new one")
        upgrade.replace_disk(1, new)
        upgrade.restart(2, new)
        say("  the new version sends a snapshot to the previous one")
        upgrade.replace_disk(3, old)
        say("  the previous version opens snapshots that the new one has written")
        upgrade.restart(1, old)
        upgrade.restart(2, old)
