"""docs/operate/kubernetes.md, on one node."""

import itertools
import json
import re
from typing import Any

import node
from hosts import NUMBERS, Case, wait_until
from manual import Holder, replaced
from samples import find_samples

UPGRADE = "helm upgrade plumeria contrib/kubernetes/plumeria --reuse-values"
UPDATE_ALL_PODS = f"{UPGRADE} --set noBootstrap=true"
LOCKCTL = "lockctl --connect-timeout 4m --tls-ca tls/ca.crt --tls-cert tls/me.crt --tls-key tls/me.key"
VALUES = {
    "spreadBy": "",
    "resources": {"requests": {"cpu": "10m"}},
    "storage": {"logMib": 4},
    "access": {"enabled": True, "rules": [{"client": "me", "may": ["acquire", "list"]}]},
}
# Less than the 30 s for which DNS responses are cached. The test prints its measurements, which depend on the load.
OUTAGE_MAX_SECONDS = 20


def samples(heading: str) -> list[str]:
    return find_samples("docs/operate/kubernetes.md", "sh", heading)


class Chart(Case):
    def setUp(self) -> None:
        super().setUp()
        if isinstance(host := node.shared(), str):
            self.skipTest(host)
        self.node, self.sh = host, host.run
        self.sh("ln -sfT /checkout/contrib contrib")
        host.write("values.json", json.dumps(VALUES))
        namespace = f"test-{next(NUMBERS)}"
        self.sh(f"kubectl create namespace {namespace}; kubectl config set-context test --namespace {namespace}")
        host.write("/etc/resolv.conf", f"nameserver {node.ADDRESS}\nsearch {namespace}.svc.cluster.local\n")
        node.add_volumes(host, namespace, 8)

    def tearDown(self) -> None:
        script = "set +e; kubectl get pods,pvc -o wide; kubectl events | tail; tail -n 12 /var/log/pods/*/*/*.log"
        print(self.node.attempt(script)[1])
        self.sh("""
            touch finish
            rm -rf tls
            helm uninstall plumeria --ignore-not-found
            kubectl delete jobs,pods --all --grace-period 1
        """)

    def install(self, command: str) -> None:
        notes = self.sh(f"{command.strip()} --values values.json")
        self.sh("\n".join(re.findall(r"^  ((?:lock-server|kubectl) .*)", notes, re.MULTILINE)))
        for variable in re.findall(r"^  (LOCK_\w+=.*)", notes, re.MULTILINE):
            self.node.export(variable)
        self.settle()

    def pods(self) -> dict[int, dict[str, Any]]:
        listed = self.sh("kubectl get pods --selector app.kubernetes.io/name=plumeria --output json")
        return {int(it["metadata"]["name"][-1]): it for it in json.loads(listed)["items"]}

    def ready(self) -> set[int]:
        conditions = [(id, it) for id, pod in self.pods().items() for it in pod["status"].get("conditions", [])]
        return {id for id, it in conditions if (it["type"], it["status"]) == ("Ready", "True")}

    def settle(self, count: int = 3) -> None:
        self.sh("kubectl rollout status statefulset/plumeria")
        wait_until("all pods are ready", lambda: len(self.ready()) == count)

    def delete_pods(self, arguments: str) -> None:
        """Waits by UID. kubectl 1.34 can wait forever for a new pod that has the name of a deleted one."""
        before = {f"pod/{it['metadata']['name']}": it["metadata"]["uid"] for it in self.pods().values()}
        names = self.sh(f"kubectl delete pods {arguments} --wait=false --output name").split()
        deleted = {before[name] for name in names}
        wait_until("the pods end", lambda: all(it["metadata"]["uid"] not in deleted for it in self.pods().values()))

    def volume(self, claim: str) -> str:
        return "/srv/" + self.sh(f"kubectl get pvc {claim} --output jsonpath={{.spec.volumeName}}")

    def break_member(self, id: int) -> None:
        """Kills the member, and keeps it from opening its store until `repair`."""
        data = self.volume(f"data-plumeria-{id}") + "/data"
        self.sh(f"chmod 0 {data}; kill -KILL $(grep -lszx LOCK_SERVER_ID={id} /proc/[0-9]*/environ | cut -d / -f 3)")
        wait_until("the pod is down", lambda: id not in self.ready())

    def repair(self, id: int) -> None:
        self.sh(f"chmod 700 {self.volume(f'data-plumeria-{id}')}/data")

    def token(self) -> int:
        return int(self.sh(f"{LOCKCTL} run a -- printenv LOCK_TOKEN").split()[-1])

    def has_run(self, job: str) -> bool:
        return "ran" in self.sh(f"{LOCKCTL} run --once-per 365d {job} -- echo ran").splitlines()

    def hold(self, flags: str = "") -> Holder:
        return Holder(self.node, "root", f"{LOCKCTL} {flags}")

    def assert_in_sync(self, count: int = 3) -> None:
        self.node.eventually(f"{LOCKCTL} status | grep '{count} of {count} members in sync'")

    def assert_waits(self, id: int) -> None:
        def count() -> int:
            return self.sh(f"kubectl logs plumeria-{id}").count("the stop waits")

        before, uid = count(), self.pods()[id]["metadata"]["uid"]
        wait_until("the member delays its stop", lambda: count() > before + 5)
        self.token()
        self.assertEqual(self.pods()[id]["metadata"]["uid"], uid)

    def test_the_previous_chart_is_upgraded_and_members_are_replaced_added_and_removed(self) -> None:
        image = f"image.repository={node.FORMER_IMAGE},image.tag=former"
        self.install(f"helm install plumeria /packages/former/contrib/kubernetes/plumeria --set {image}")
        holder = self.hold()
        self.sh(f"{UPGRADE} --set image.repository={node.IMAGE},image.tag=")
        self.settle()
        for sample, count in zip(samples("Operate the members"), (3, 3, 4, 3), strict=True):
            self.sh(sample)
            self.settle(count)
            self.assert_in_sync(count)
        self.sh(samples("Addresses")[0])
        self.settle()
        self.assert_in_sync()
        self.assertRegex(self.sh(f"{LOCKCTL} members"), r"(?s)plumeria-member-1:7101.*plumeria-member-2:7101")
        holder.assert_was_held()

    def test_no_update_stops_a_member_that_the_majority_needs(self) -> None:
        install, init, _ = samples("Install")
        self.install(install)
        self.assertIn("already exists", self.sh(init))
        holder = self.hold()
        self.break_member(1)
        refusal = self.node.fails(UPDATE_ALL_PODS)
        self.assertRegex(refusal, "not ready: plumeria-1.*forceRevision=2")
        self.expect_shown("kubernetes", "error message ends with", re.sub(r".*execution error at \S+ ", "", refusal))
        self.sh(f"{UPDATE_ALL_PODS},updates.forceRevision=2")
        self.assert_waits(3)
        self.assertIn("forceRevision=3", self.node.fails(UPGRADE))
        self.delete_pods("plumeria-1")
        self.repair(1)
        self.settle()

        self.break_member(1)
        self.sh("kubectl delete pod plumeria-2 --wait=false")
        self.assert_waits(2)
        self.sh("kubectl delete pod plumeria-2 --grace-period=1 --wait=false")
        self.assert_waits(2)
        holder.assert_was_held()
        waiting = self.pods()[2]["metadata"]["uid"]
        self.sh(samples("Updates")[0])
        wait_until("the member stops", lambda: all(it["metadata"]["uid"] != waiting for it in self.pods().values()))
        wait_until("the member returns", lambda: self.ready() == {2, 3})
        self.sh("kubectl scale statefulset/plumeria --replicas 0")
        wait_until("a stop of all members is not delayed", lambda: not self.pods())

    def test_the_surviving_volume_becomes_the_new_cluster(self) -> None:
        self.install(samples("Install")[0])
        self.assert_in_sync()
        self.expect_shown("kubernetes", "## Operate the members", self.sh(samples("Operate the members")[0]))
        self.assertTrue(self.has_run("report"))
        before = self.token()
        self.break_member(1)
        self.break_member(3)
        read, finish = samples("Restore")
        save, uninstall, install, report = read.splitlines()
        install = re.sub(r"restore.file=.*1h", "restore.maxLease=1s", install)
        self.sh(f"{save}\n{uninstall}")
        self.repair(3)
        # Volume 3 is read, too. The second installation finds the marker.
        install = replaced(install, "{1,3}", "{1}")
        log = self.sh(f"{install}\n{report}")
        self.assertIn("/member-3/data has the state", log)
        # Volume 3 can have later entries than the survivor. The page's example has lost that volume.
        self.expect_shown(
            "kubernetes", "lines of the log", log.replace(", including log entries from another directory", "")
        )
        self.assertRegex(self.sh(f"{uninstall}\n{install}\n{report}"), "(?s)restored before.*marks restored: 1;")
        old_claim = "data-plumeria-1 still belongs to the old cluster"
        self.assertIn(old_claim, self.node.fails(finish.splitlines()[-1]))
        self.assertIn(old_claim, self.node.fails(f"{uninstall}\n{install.partition(' --set')[0]}"))
        # The survivor already belongs to a new cluster, so the marks on volume 3 would be lost.
        self.node.fails(replaced(install, "maxLease=1s", "maxLease=2s"))
        self.assertIn("a source is of another cluster", self.sh(report))
        self.sh(f"{uninstall}\n{replaced(install, '{1}', '{1,3}')}")
        self.sh(finish)
        self.settle()
        self.assert_in_sync()
        self.assertFalse(self.has_run("report"))
        self.assertGreater(self.token(), before)
        self.assertIn("only for `helm install`", self.node.fails(f"{UPGRADE} --set restore.survivor=2"))

    def test_a_scheduled_backup_restores_one_cluster_after_the_loss_of_all_volumes(self) -> None:
        def backups() -> list[str]:
            return self.sh(f"cd {self.volume('plumeria-backups')}; shopt -s nullglob; echo plumeria/*.backup").split()

        self.install(samples("Install")[0])
        self.assertTrue(self.has_run("before"))
        schedule, by_hand = samples("Backups")
        self.sh(schedule + by_hand)
        self.settle()
        first = backups()[0]
        self.sh(f"{UPGRADE} --set 'backup.keep=1,backup.schedule=* * * * *'")
        wait_until("a scheduled backup replaces the first", lambda: first not in backups())
        before = self.token()

        begin, finish = samples("Restore without a survivor")
        delete_claims, restore = begin.split("\n", 1)
        again = f"{UPGRADE} --set restore.enabled=true,restore.file=a"
        self.assertIn("would replace the installed cluster", self.node.fails(again))
        self.sh("\n".join(samples("Restore")[0].splitlines()[:2]))
        self.assertIn("data-plumeria-1 exists", self.node.fails(restore))
        self.sh(delete_claims)
        # The file that the sample mentions does not exist.
        notes, file = self.sh(restore), backups()[-1]
        self.assertRegex(notes, "(?s)THE RESTORE IS NOT COMPLETE.*restore.enabled=false")
        self.node.eventually(f"kubectl logs plumeria-1 -c restore | grep {file}")
        self.assertIn("has not finished", self.node.fails(f"{UPGRADE} --set restore.enabled=false"))
        self.sh(f"{UPGRADE} --set restore.file={file},restore.maxLease=1s")
        self.settle(1)
        self.assertIn("not serving", self.node.attempt(f"{LOCKCTL} status")[1])
        self.delete_pods("plumeria-1")
        self.sh(finish)
        self.settle()
        self.assert_in_sync()
        self.assertGreater(self.token(), before)
        self.assertFalse(self.has_run("before"))

    # This test's name makes it run last, when the other modules have usually finished.
    def test_with_one_address_a_holder_outlasts_an_update_and_the_deletion_of_all_pods(self) -> None:
        self.install(f"{samples('Install')[0].strip()} --set oneAddress.enabled=true")
        holder = self.hold("--endpoints plumeria-clients:7121")
        self.sh(UPDATE_ALL_PODS)
        self.settle()
        self.node.eventually(f"{LOCKCTL} --endpoints plumeria-clients:7121 status | grep '3 of 3 members in sync'")

        probe = f"timeout 2 {LOCKCTL} run --lease 2s probe-$RANDOM -- date +%s.%N >> probes"
        self.sh(f"(until test -e finish; do {probe} || true; sleep 0.2; done) > /dev/null 2>&1 &")
        outages = []
        for _ in range(5):
            self.node.eventually("test -s probes")
            self.delete_pods("--all --grace-period 1")
            self.settle()
            self.sh("count=$(wc -l < probes); until (($(wc -l < probes) > count)); do sleep 0.2; done")
            times = map(float, self.sh("cat probes; : > probes").split())
            outages.append(round(max(after - before for before, after in itertools.pairwise(times)), 1))
        print(f"outages in seconds: {outages}")
        holder.assert_was_held()
        self.assertLess(max(outages), OUTAGE_MAX_SECONDS)
