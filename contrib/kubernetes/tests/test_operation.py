"""The procedures of the manual, with Helm, a real API server and real controllers."""

import contextlib
import json
import re
import socket
import subprocess
from pathlib import Path

from api import Object
from chart import FOLDER, Case
from cluster import DEADLINE_SECONDS, Cluster, missing

CHECKOUT = FOLDER.parent.parent
MANUAL = (CHECKOUT / "docs/operate/kubernetes.md").read_text()
UPGRADE = "helm upgrade plumeria contrib/kubernetes/plumeria --reuse-values"
LOCKCTL = (
    f"lockctl --connect-timeout {DEADLINE_SECONDS}s --tls-ca tls/ca.crt --tls-cert tls/me.crt --tls-key tls/me.key"
)
VALUES = {
    "storage": {"logMib": 4},
    "access": {"enabled": True, "rules": [{"client": "me", "may": ["acquire", "list"]}]},
}
PODS = "/api/v1/namespaces/default/pods?labelSelector=app.kubernetes.io/name=plumeria"


def samples(heading: str) -> list[str]:
    section = MANUAL.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class Operation(Case):
    def setUp(self) -> None:
        if lacks := missing():
            self.skip(f"no {', '.join(lacks)}")
        self.cluster = Cluster(self.enterContext(contextlib.ExitStack()))
        self.sh, self.wait_until, self.folder = self.cluster.run, self.cluster.wait_until, self.cluster.folder
        (self.folder / "contrib").symlink_to(FOLDER.parent)
        (self.folder / "values.json").write_text(json.dumps(VALUES))

    def install(self, command: str) -> None:
        notes = self.sh(f"{command.strip()} --values values.json")
        self.sh("\n".join(re.findall(r"^  ((?:lock-server|kubectl) .*)", notes, re.MULTILINE)))
        self.cluster.env |= dict(re.findall(r"^  (LOCK_\w+)=(.*)", notes, re.MULTILINE))
        self.settle()

    def pods(self) -> dict[int, Object]:
        return {int(it["metadata"]["name"][-1]): it for it in self.cluster.api.items(PODS)}

    def ready(self) -> set[int]:
        conditions = [(id, it) for id, pod in self.pods().items() for it in pod["status"].get("conditions", [])]
        return {id for id, it in conditions if (it["type"], it["status"]) == ("Ready", "True")}

    def settle(self) -> None:
        self.sh("kubectl rollout status statefulset/plumeria")

    def crash(self, id: int) -> Path:
        (file := self.folder / f"down/plumeria-{id}").touch()
        self.wait_until("the pod is down", lambda: id not in self.ready())
        return file

    def token(self) -> int:
        return int(self.sh(f"{LOCKCTL} run a -- printenv LOCK_TOKEN"))

    def hold(self, flags: str = "") -> subprocess.Popen[bytes]:
        script = "touch held; until test -e done; do sleep 1; done"
        holder = self.cluster.start(f"{LOCKCTL} {flags} run --lease 60s held -- sh -c '{script}'")
        self.wait_until("the lock is held", (self.folder / "held").exists)
        return holder

    def assert_was_held(self, holder: subprocess.Popen[bytes]) -> None:
        (self.folder / "done").touch()
        self.assertEqual(holder.wait(DEADLINE_SECONDS), 0, self.cluster.logs())

    def assert_waits(self, id: int) -> None:
        def count() -> int:
            return self.sh(f"kubectl logs plumeria-{id}").count("the stop waits")

        before, uid = count(), self.pods()[id]["metadata"]["uid"]
        self.wait_until("the member delays its stop", lambda: count() > before + 5)
        self.token()
        self.assertEqual(self.pods()[id]["metadata"]["uid"], uid)

    def test_no_update_stops_a_member_that_the_majority_needs(self) -> None:
        install, forbid = samples("Install")
        self.install(install)
        holder, down = self.hold(), self.crash(1)
        self.assertRegex(self.sh(forbid, succeeds=False), "not ready: plumeria-1.*forceRevision=2")
        self.sh(f"{forbid.strip()},updates.forceRevision=2")
        self.assert_waits(3)
        self.assertIn("forceRevision=3", self.sh(UPGRADE, succeeds=False))
        self.sh("kubectl delete pod plumeria-1")
        down.unlink()
        self.settle()

        # This bypasses Helm, and the member fails after the update has begun.
        down = self.crash(3)
        self.sh("kubectl rollout restart statefulset/plumeria")
        down, third = self.crash(1), down
        third.unlink()
        self.wait_until("the update reaches pod 2", lambda: "deletionTimestamp" in self.pods()[2]["metadata"])
        self.assert_waits(2)
        self.assert_was_held(holder)
        self.sh("kubectl delete pod plumeria-2 --grace-period=1 --wait=false")
        self.assert_waits(2)
        waiting = self.pods()[2]["metadata"]["uid"]
        self.sh(samples("Updates")[0])
        self.wait_until(
            "the member stops", lambda: all(it["metadata"]["uid"] != waiting for it in self.pods().values())
        )
        self.wait_until("the member returns", lambda: self.ready() == {2, 3})
        self.sh("kubectl scale statefulset/plumeria --replicas 0")
        self.wait_until("a stop of all members is not delayed", lambda: not self.pods())

    def test_cached_addresses_reach_the_members_after_all_pods_were_replaced(self) -> None:
        self.install(samples("Install")[0])
        names = [it.split(":")[0] for it in self.cluster.env["LOCK_ENDPOINTS"].split(",")]
        cached = [f"{socket.gethostbyname(it)}:7101" for it in names]
        holder, old = self.hold(f"--endpoints {','.join(cached)}"), self.pods()
        self.sh("kubectl delete pods --all --grace-period 1")
        self.wait_until("all pods are ready", lambda: len(self.ready()) == 3)
        for id, pod in self.pods().items():
            self.assertNotEqual(pod["status"]["podIP"], old[id]["status"]["podIP"])
            self.assertIn(
                f"from member {id}",
                self.sh(
                    f"kubectl exec plumeria-1 -- lockctl snapshot save --member {cached[id - 1]} /var/lib/plumeria/{id}"
                ),
            )
        self.assert_was_held(holder)

    def test_the_chart_of_0_1_3_is_upgraded_and_members_are_replaced_added_and_removed(self) -> None:
        self.sh(f"mkdir old; git -c safe.directory='*' -C '{CHECKOUT}' archive fd0aa6e9 contrib | tar x -C old")
        self.install("helm install plumeria old/contrib/kubernetes/plumeria")
        holder, down = self.hold(), self.crash(2)
        self.assertIn("not ready: plumeria-2", self.sh(UPGRADE, succeeds=False))
        down.unlink()
        self.wait_until("all pods are ready", lambda: len(self.ready()) == 3)
        self.sh(UPGRADE)
        self.settle()
        for sample, count in zip(samples("Operate the members"), (3, 3, 4, 3), strict=True):
            self.sh(sample)
            self.wait_until("all pods are ready", lambda count=count: len(self.ready()) == count)
            self.settle()
            self.assertIn(f"{count} of {count} members in sync", self.sh(f"{LOCKCTL} status"))
        self.assert_was_held(holder)

    def test_the_surviving_volume_becomes_the_new_cluster(self) -> None:
        job = f"{LOCKCTL} run --once-per 365d report -- echo ran"
        self.install(samples("Install")[0])
        self.assertEqual(self.sh(job), "ran\n")
        before, downs = self.token(), [self.crash(1), self.crash(3)]
        read, finish = samples("Restore")
        save, uninstall, install, report = read.splitlines()
        install = re.sub(r"restore.file=.*1h", "restore.maxLease=1s", install)
        self.sh(f"{save}\n{uninstall}")
        for down in downs:
            down.unlink()
        # Volume 3 is read, too. The second installation finds the marker.
        install = install.replace("{1,3}", "{1}")
        self.assertIn("/member-3/data has the state", self.sh(f"{install}\n{report}"))
        self.assertRegex(self.sh(f"{uninstall}\n{install}\n{report}"), "(?s)restored before.*marks restored: 1;")
        self.assertIn("data-plumeria-1 exists", self.sh(finish.splitlines()[-1], succeeds=False))
        plain = install.partition(" --set")[0]
        self.assertIn("data-plumeria-1 exists", self.sh(f"{uninstall}\n{plain}", succeeds=False))
        # The survivor is of a new cluster already, so the marks of volume 3 would be lost.
        self.sh(install.replace("maxLease=1s", "maxLease=2s"), succeeds=False)
        self.assertIn("a source is of another cluster", self.sh(report))
        self.sh(f"{uninstall}\n{install.replace('{1}', '{1,3}')}")
        self.sh(finish)
        self.settle()
        self.assertIn("3 of 3 members in sync", self.sh(f"{LOCKCTL} status"))
        self.assertEqual(self.sh(job), "")
        self.assertGreater(self.token(), before)
        self.assertIn("only for `helm install`", self.sh(f"{UPGRADE} --set restore.survivor=2", succeeds=False))

    def test_a_scheduled_backup_restores_one_cluster_after_the_loss_of_all_volumes(self) -> None:
        def backups() -> list[str]:
            return sorted(it.name for it in self.folder.glob("volumes/plumeria-backups-*/plumeria/*"))

        def run_once(name: str) -> str:
            return self.sh(f"{LOCKCTL} run --once-per 365d {name} -- echo ran")

        self.install(samples("Install")[0])
        self.assertEqual(run_once("before"), "ran\n")
        schedule, by_hand = samples("Backups")
        self.sh(f"{schedule}{by_hand}")
        first = backups()[0]
        self.sh(f"{UPGRADE} --set 'backup.keep=1,backup.schedule=* * * * *'")
        self.wait_until("a scheduled backup replaces the first", lambda: first not in backups())
        before = self.token()

        uninstall = samples("Restore")[0].splitlines()[:2]
        delete_claims, restore = samples("Restore without a survivor")[0].split("\n", 1)
        again = f"{UPGRADE} --set noBootstrap=true,restore.enabled=true,restore.file=a"
        self.assertIn("would replace the installed cluster", self.sh(again, succeeds=False))
        self.sh("\n".join(uninstall))
        self.assertIn("data-plumeria-1 exists", self.sh(restore, succeeds=False))
        self.sh(delete_claims)
        # The file of the sample does not exist.
        notes, file = self.sh(restore), f"plumeria/{backups()[-1]}"
        printed = notes.split("THE RESTORE IS NOT COMPLETE")[1].replace("CHART", "contrib/kubernetes/plumeria")
        finish = "\n".join(re.findall(r"^  ((?:kubectl|helm) .*)", printed, re.MULTILINE))
        self.wait_until("the log names the backups", lambda: file in self.sh("kubectl logs plumeria-1 -c restore"))
        self.assertIn("has not finished", self.sh(f"{UPGRADE} --set restore.enabled=false", succeeds=False))
        self.sh(f"{UPGRADE} --set restore.file={file},restore.maxLease=1s")
        self.settle()
        self.assertEqual((run_once("before"), run_once("after")), ("", "ran\n"))
        self.sh("kubectl delete pod plumeria-1")
        self.wait_until("the member continues", self.ready)
        self.sh(finish)
        self.settle()
        self.assertIn("3 of 3 members in sync", self.sh(f"{LOCKCTL} status"))
        self.assertGreater(self.token(), before)
        self.assertEqual(run_once("after"), "")
