"""The objects that the chart renders, and the values that it rejects."""

import json
import re
import shutil
import subprocess
import tomllib
from pathlib import Path
from unittest import TestCase

import kubernetes_validate
import yaml

from chart import (
    CERT_MANAGER,
    CHART,
    DIRECTORY,
    Refused,
    container,
    helm,
    install,
    parse,
    pod_spec,
    released,
    render,
    scratch,
    variables,
)

RULE = {"client": "nightly", "may": ["acquire"]}
BACKUP = {"schedule": "0 * * * *", "claimName": "backups"}
RESTORE = {"backup": BACKUP, "restore": {"enabled": True, "file": "a.backup"}}
EVERYTHING = {
    "backup": BACKUP,
    "noBootstrap": True,
    "oneAddress": {"enabled": True, "type": "LoadBalancer", "annotations": {"a": "b"}},
    "tls": {"certManager": {**CERT_MANAGER, "clients": ["nightly", "web"]}},
    "access": {"enabled": True, "rules": [RULE]},
    "web": {"enabled": True, "tokenSecretName": "token", "service": {"enabled": True, "httpsSecretName": "https"}},
    "monitoring": {"podMonitor": True, "alerts": True, "dashboard": True, "labels": {"release": "prometheus"}},
}


def valid(values, release="plumeria"):
    """Renders the chart, and validates all objects except custom resources against the Kubernetes schemas."""
    objects = render(values, release)
    for it in objects.values():
        if it["kind"] not in ("Certificate", "PodMonitor", "PrometheusRule"):
            for version in ("1.28", "1.37"):
                kubernetes_validate.validate(it, version, strict=True)
    return objects


def selects(selector, workload):
    return selector.get("matchLabels", selector).items() <= workload["spec"]["template"]["metadata"]["labels"].items()


class Manifest(TestCase):
    def test_the_manifest_matches_the_chart_rendered_with_default_values(self):
        manifest = parse((DIRECTORY / "plumeria.yaml").read_text())
        self.assertEqual(manifest, valid({}), "run contrib/kubernetes/update-manifest")

    def test_the_manifest_keeps_the_names_and_immutable_fields_of_the_earlier_one(self):
        old, new = released(), render()
        self.assertLessEqual(old.keys(), new.keys())
        for objects in (old, new):
            del objects["StatefulSet/plumeria"]["spec"]["template"]
        del new["StatefulSet/plumeria"]["spec"]["minReadySeconds"]
        for name in old:
            self.assertEqual(old[name]["spec"], new[name]["spec"])

    def test_the_chart_version_matches_the_binaries(self):
        manifest = tomllib.loads((DIRECTORY / "../../Cargo.toml").read_text())
        version = manifest["workspace"]["package"]["version"]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (version, version))

    def test_the_packaged_chart_passes_the_linter_and_renders_the_same(self):
        with scratch() as directory:
            helm("package", CHART, "--destination", directory)
            (package,) = Path(directory).iterdir()
            helm("lint", "--strict", package, "--kube-version", "1.28.0", "--values", "-", values=EVERYTHING)
            self.assertEqual(render(EVERYTHING, chart=package), render(EVERYTHING))


class Values(TestCase):
    def test_members_sets_the_pods_and_the_member_list(self):
        for count in (1, 9):
            members = valid({"members": count})["StatefulSet/plumeria"]
            self.assertEqual(members["spec"]["replicas"], count)
            expected = [f"{id}=plumeria-member-{id}:7101" for id in range(1, count + 1)]
            self.assertEqual(variables(members)["LOCK_SERVER_CLUSTER"].split(","), expected)

    def test_storage_and_resources_reach_the_members(self):
        storage = {"size": "1Ti", "className": "fast", "logMib": 65536}
        resources = {"requests": {"cpu": 2}, "limits": {"memory": "4Gi"}}
        members = valid({"storage": storage, "resources": resources})["StatefulSet/plumeria"]
        claim = members["spec"]["volumeClaimTemplates"][0]["spec"]
        self.assertEqual((claim["resources"]["requests"]["storage"], claim["storageClassName"]), ("1Ti", "fast"))
        self.assertEqual(variables(members)["LOCK_SERVER_LOG_MIB"], "65536")
        self.assertEqual(container(members)["resources"], {**resources, "requests": {"cpu": 2, "memory": "512Mi"}})

    def test_image_and_placement_reach_all_pods(self):
        placement = {"nodeSelector": {"pool": "locks"}, "tolerations": [{"key": "locks", "operator": "Exists"}]}
        values = {
            **placement,
            "image": {"repository": "registry.example.com:5000/a/b", "tag": "7", "pullSecrets": ["registry"]},
            "podSecurityContext": {"runAsUser": None},
            "spreadBy": "topology.kubernetes.io/zone",
            "priorityClassName": "high",
            "podAnnotations": {"a": "b"},
            "env": {"LOCK_SERVER_MAX_CONNECTIONS": 1000000},
            "web": {"enabled": True},
        }
        objects = valid(values)
        members = objects["StatefulSet/plumeria"]
        for workload in (members, objects["Deployment/plumeria-web"]):
            pod = pod_spec(workload)
            self.assertEqual(container(workload)["image"], "registry.example.com:5000/a/b:7")
            self.assertEqual(pod["imagePullSecrets"], [{"name": "registry"}])
            self.assertEqual({key: pod[key] for key in placement}, placement)
            self.assertNotIn("runAsUser", pod["securityContext"])
        (rule,) = pod_spec(members)["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        self.assertEqual(rule["topologyKey"], "topology.kubernetes.io/zone")
        self.assertEqual(pod_spec(members)["priorityClassName"], "high")
        self.assertEqual(members["spec"]["template"]["metadata"]["annotations"], {"a": "b"})
        self.assertEqual(variables(members)["LOCK_SERVER_MAX_CONNECTIONS"], "1000000")
        self.assertNotIn("affinity", pod_spec(render({"spreadBy": ""})["StatefulSet/plumeria"]))

    def test_the_single_address_allows_spare_connections_through_a_variable(self):
        plain, forwarding = (valid({"oneAddress": {"enabled": it}})["StatefulSet/plumeria"] for it in (False, True))
        added = {"LOCK_SERVER_FORWARD_LISTEN": "[::]:7121", "LOCK_SERVER_FORWARD_SPARES": "true"}
        self.assertEqual(variables(plain).keys() & added.keys(), set())
        self.assertEqual(variables(forwarding), variables(plain) | added)
        # An earlier image would reject an unknown flag.
        self.assertEqual(container(forwarding)["command"], container(plain)["command"])

    def test_all_pods_read_the_ca_from_a_user_supplied_secret(self):
        objects = valid({"tls": {"certManager": CERT_MANAGER}, "web": {"enabled": True}})
        for name in ("StatefulSet/plumeria", "Deployment/plumeria-web"):
            sources = [it["secret"] for it in pod_spec(objects[name])["volumes"][0]["projected"]["sources"]]
            self.assertEqual([it["name"] for it in sources if it["items"][0]["path"] == "ca.crt"], ["trust"])

    def test_two_releases_share_no_object_and_select_only_their_own_pods(self):
        first, second = valid(EVERYTHING), render(EVERYTHING, "other")
        self.assertEqual(first.keys() & second.keys(), set())
        workloads = {name: it for name, it in (first | second).items() if "template" in it.get("spec", {})}
        for objects in (first, second, released()):
            for it in objects.values():
                if selector := it.get("spec", {}).get("selector"):
                    name = re.sub(r"-(ready|clients|member-\d)$", "", it["metadata"]["name"])
                    selector.pop("statefulset.kubernetes.io/pod-name", None)
                    expected = f"Deployment/{name}" if name.endswith("-web") else f"StatefulSet/{name}"
                    self.assertEqual([key for key, pods in workloads.items() if selects(selector, pods)], [expected])

    def test_the_alerts_of_a_release_fire_only_for_its_cluster(self):
        objects = render(EVERYTHING)
        monitor, rules = objects["PodMonitor/plumeria"], objects["PrometheusRule/plumeria"]
        self.assertEqual([it["metadata"]["labels"]["release"] for it in (monitor, rules)], ["prometheus"] * 2)
        (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
        self.assertIn(
            {"name": endpoint["port"], "containerPort": 7111}, container(objects["StatefulSet/plumeria"])["ports"]
        )
        job = next(it["replacement"] for it in endpoint["relabelings"] if it["targetLabel"] == "job")

        source = yaml.safe_load((DIRECTORY / "../prometheus/alerts.yaml").read_text())
        for rule, original in zip(rules["spec"]["groups"][0]["rules"], source["groups"][0]["rules"], strict=True):
            self.assertEqual(rule["expr"].count(f'{{job="{job}"'), original["expr"].count("plumeria_"))
            without_job = rule["expr"].replace(f'{{job="{job}"}}', "").replace(f'job="{job}",', "")
            self.assertEqual({**rule, "expr": without_job}, original)

        if not shutil.which("promtool"):
            self.skipTest("no promtool")
        series = [{"series": f'plumeria_serving{{job="{it}"}}', "values": "0x2"} for it in (job, "team/other")]
        firing = {
            "expr": 'count by (job) (ALERTS{alertname="PlumeriaNotServing", alertstate="firing"})',
            "eval_time": "2m",
            "exp_samples": [{"labels": f'{{job="{job}"}}', "value": 1}],
        }
        tests = [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}]
        with scratch() as directory:
            Path(directory, "rules.json").write_text(json.dumps(rules["spec"]))
            Path(directory, "test.json").write_text(json.dumps({"rule_files": ["rules.json"], "tests": tests}))
            subprocess.run(["promtool", "test", "rules", "test.json"], cwd=directory, check=True)

    def test_a_restore_runs_one_member_and_keeps_all_digits_of_the_token_floor(self) -> None:
        objects = valid({**RESTORE, "restore": {"enabled": True, "withoutBackup": True, "tokenFloor": 2**51 + 1}})
        members = objects["StatefulSet/plumeria"]
        self.assertEqual((members["spec"]["replicas"], objects["CronJob/plumeria"]["spec"]["suspend"]), (1, True))
        self.assertEqual(pod_spec(members)["initContainers"][0]["command"][-1], f"--token-floor={2**51 + 1}")

    def test_both_restore_modes_pass_on_the_token_option(self) -> None:
        for choice, flags in (
            ({}, []),
            ({"smallTokens": True, "tokenFloor": 5000}, ["--small-tokens"]),
            ({"clockTokens": True}, ["--clock-tokens"]),
        ):
            values = {**RESTORE, "env": {"LOCK_SERVER_TOKENS": "counter"} if choice else {}}
            members = valid({**values, "restore": RESTORE["restore"] | choice})["StatefulSet/plumeria"]
            job = valid({**values, "restore": {"survivor": 2, **choice}})["Job/plumeria-restore"]
            for restore in (pod_spec(members)["initContainers"][0], pod_spec(job)["containers"][0]):
                self.assertEqual([it for it in restore["command"] if it.endswith("-tokens")], flags)

    def test_the_job_for_a_survivor_reads_all_remaining_volumes_and_the_backup(self) -> None:
        objects = valid({**RESTORE, "restore": {"survivor": 2, "lost": [1], "file": "a.backup"}})
        volumes = pod_spec(objects["Job/plumeria-restore"])["volumes"]
        claims = [it["persistentVolumeClaim"]["claimName"] for it in volumes]
        self.assertEqual(claims, ["data-plumeria-2", "data-plumeria-3", BACKUP["claimName"]])
        self.assertEqual(objects["StatefulSet/plumeria"]["spec"]["replicas"], 0)

    def test_the_dashboard_is_unchanged(self):
        data = render({"monitoring": {"dashboard": True}})["ConfigMap/plumeria-dashboard"]["data"]
        self.assertEqual(data, {"plumeria.json": (DIRECTORY / "../grafana/plumeria.json").read_text()})

    def test_an_invalid_value_is_rejected_by_name(self):
        def rule(**fields):
            return {"access": {"enabled": True, "rules": [{**RULE, **fields}]}}

        cases = [
            ({"replicas": 5}, "replicas"),
            ({"members": 0}, "members"),
            ({"members": 10}, "members"),
            ({"members": "three"}, "members"),
            ({"memberChange": "yes"}, "memberChange"),
            ({"fullnameOverride": "a" * 53}, "at most 52"),
            ({"fullnameOverride": "a.b"}, "fullnameOverride"),
            ({"image": {"repository": "plumeria:1"}}, "image.repository"),
            ({"storage": {"size": "10GB"}}, "storage.size"),
            ({"storage": {"logMib": 3}}, "storage.logMib"),
            ({"resources": {"limits": {"memory": "1 GB"}}}, "resources.limits.memory"),
            ({"env": {"LOCK_SERVER_DURABILITY": "ring"}}, "LOCK_SERVER_DURABILITY"),
            ({"tls": {"certManager": {"enabled": True}}}, "requires tls.certManager.issuerRef.name"),
            ({"tls": {"certManager": {**CERT_MANAGER, "caSecretName": ""}}}, "requires tls.certManager.caSecretName"),
            ({"tls": {"certManager": {"clients": ["a"]}}}, "without tls.certManager.enabled"),
            ({"tls": {"certManager": CERT_MANAGER, "secretName": "a"}}, "either tls.secretName or"),
            ({"tls": {"certManager": {**CERT_MANAGER, "clients": ["member.plumeria"]}}}, "is reserved"),
            ({"access": {"rules": [RULE]}}, "without access.enabled"),
            ({"access": {"enabled": True}}, "requires access.rules"),
            (rule(may=["write"]), "access.rules.0.may"),
            (rule(quota={"locks": 1}), "locks"),
            (rule(quota={"marks": -1}), "access.rules.0.quota.marks"),
            (rule(client="spiffe://a/*"), "access.rules.0.client"),
            ({"access": {"enabled": True, "rules": 2 * [{"client": "*", "quota": {"marks": 1}}]}}, "an earlier rule"),
            (rule(prefixes="a/"), "prefixes"),
            (rule(prefix="a/*"), "a prefix must not contain"),
            (rule(prefix="a/", may=["backup"]), "in a rule without a prefix"),
            ({"web": {"enabled": True, "service": {"enabled": True}}}, "requires web.enabled, web.tokenSecretName"),
            ({"backup": {"schedule": "@daily"}}, "requires backup.claimName"),
            ({"backup": {**BACKUP, "keep": 0}}, "backup.keep"),
            ({**RESTORE, "backup": {}}, "requires backup.claimName"),
            ({**RESTORE, "restore": {"enabled": True}}, "either restore.file or"),
            ({"env": {"LOCK_SERVER_AUTO_INIT": True}, "noBootstrap": True}, "noBootstrap forbids that"),
            ({"env": {"LOCK_SERVER_AUTO_INIT": True}, "backup": BACKUP}, "before you set backup.schedule"),
            ({**RESTORE, "restore": {"survivor": 4}}, "only 3 members"),
            ({**RESTORE, "restore": {"survivor": 2, "enabled": True}}, "cannot be combined"),
            ({**RESTORE, "env": {"LOCK_SERVER_TOKENS": "counter"}}, "restore.smallTokens.*restore.clockTokens"),
            ({"restore": {"survivor": 2}, "env": {"LOCK_SERVER_TOKENS": "counter"}}, "restore.smallTokens"),
            ({"restore": {"survivor": 2, "smallTokens": True}}, "requires restore.tokenFloor"),
            ({"restore": {"survivor": 2, "smallTokens": True, "clockTokens": True}}, "but not both"),
            ({"restore": {"smallTokens": True, "tokenFloor": 9}}, "set restore.smallTokens=false"),
            ({"monitoring": {"alerts": True}}, "requires monitoring.podMonitor"),
        ]
        for values, message in cases:
            with self.subTest(values), self.assertRaisesRegex(Refused, message):
                render(values)
        with self.assertRaisesRegex(Refused, "kubeVersion"):
            render(version="1.27.0")

    def test_a_leftover_backup_is_refused_only_if_the_cluster_is_known_to_be_new(self):
        values = {"restore": {"file": "a.backup"}}
        self.assertTrue(render(values))
        root_ca = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kube-root-ca.crt"}}
        with self.assertRaisesRegex(Refused, "without restore.enabled"):
            install(values, installed={"ConfigMap/kube-root-ca.crt": root_ca})


class Upgrade(TestCase):
    def test_an_upgrade_that_keeps_the_cluster_needs_no_confirmation(self):
        install(EVERYTHING, installed=released())
        values = {"members": 5, "clusterDomain": "cluster.local"}
        install(values, "other", installed=released() | render(values, "other"))

    def test_upgrade_with_reuse_values_from_0_1_3_renders(self):
        show = ["git", "-c", "safe.directory=*", "show", "fd0aa6e9:contrib/kubernetes/plumeria/values.yaml"]
        with scratch() as directory:
            copy = shutil.copytree(CHART, Path(directory) / "plumeria")
            (copy / "values.yaml").write_bytes(subprocess.check_output(show))
            self.assertEqual(render(chart=copy), render())

    def test_changing_the_member_count_requires_confirming_that_exact_change(self):
        with self.assertRaisesRegex(Refused, "`lockctl members add 4 plumeria-member-4:7101`.*memberChange=3-to-4"):
            install({"members": 4}, installed=released())
        with self.assertRaisesRegex(Refused, "`lockctl members remove 3` and `lockctl members remove 2`, then"):
            install({"members": 1, "memberChange": "2-to-1"}, installed=released())
        objects, _ = install({"members": 4, "memberChange": "3-to-4"}, installed=released())
        # An upgrade without values falls back to the default of three.
        with self.assertRaisesRegex(Refused, "Set members=4 to keep its size"):
            install({"memberChange": "3-to-4"}, installed=objects)

    def test_a_cluster_scaled_to_zero_keeps_its_member_count(self):
        installed = released()
        installed["StatefulSet/plumeria"]["spec"]["replicas"] = 0
        with self.assertRaisesRegex(Refused, "the installed cluster has 3"):
            install({"members": 1}, installed=installed)

    def test_reinstalling_on_old_volumes_keeps_the_member_count(self):
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
        claims = {id: {**claim, "metadata": {"name": f"data-plumeria-{id}"}} for id in range(1, 6)}
        with self.assertRaisesRegex(Refused, "the installed cluster has 5.*volume claims"):
            install(installed=claims)
        install({"members": 5}, installed=claims)

    def test_a_survivor_needs_its_volume_claim(self) -> None:
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-plumeria-1"}}
        install({"restore": {"survivor": 1, "lost": [2, 3]}}, installed={1: claim})
        with self.assertRaisesRegex(Refused, "data-plumeria-2 does not exist"):
            install({"restore": {"survivor": 2, "lost": [1, 3]}}, installed={1: claim})

    def test_the_name_and_the_addresses_of_a_cluster_cannot_change(self):
        for key in ("clusterName", "clusterDomain"):
            with self.assertRaisesRegex(Refused, f"{key} cannot change"):
                install({key: "other"}, installed=released())
