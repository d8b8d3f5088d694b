"""Real members and web pages with the configuration that the chart renders."""

import json
import shutil
import ssl
from unittest import TestCase

import pytest

from chart import CERT_MANAGER, install, released, render, scratch
from pods import DEADLINE_SECONDS, Namespace, get

SMALL = {"storage": {"logMib": 4}}
DENIED = 77


class Members(TestCase):
    @pytest.fixture(autouse=True)
    def namespace(self, private_network):
        with scratch() as directory:
            self.team = Namespace(directory, hosts_file=private_network)
            yield
            self.team.close()

    def lockctl(self, env, client, command, check=True):
        tls = f"--tls-ca tls/ca.crt --tls-cert tls/{client}.crt --tls-key tls/{client}.key"
        return self.team.run(f"lockctl --connect-timeout {DEADLINE_SECONDS}s {tls} {command}", env, check)

    def token(self, env, client="me"):
        return int(self.lockctl(env, client, "run a -- printenv LOCK_TOKEN").stdout)

    def test_a_cluster_from_the_earlier_manifest_keeps_running_under_the_chart(self):
        objects, notes = install(installed=released())
        env = self.team.follow(notes)
        self.team.start_missing(released())
        self.lockctl(env, "operator", "init")
        before = self.token(env)
        self.team.roll(objects)
        self.assertGreater(self.token(env), before)

    def test_every_member_routes_to_the_primary_once_the_single_address_is_enabled(self):
        objects, notes = install(SMALL)
        env = self.team.follow(notes)
        self.team.create(objects, notes)
        self.team.roll(render({**SMALL, "oneAddress": {"enabled": True}}))
        for pod in self.team.pods(objects):
            self.token(env | {"LOCK_ENDPOINTS": f"{self.team.address(pod)}:7121"})

    def lose_volumes(self, *pods):
        for pod in pods:
            self.team.stop(pod)
            shutil.rmtree(self.team.directory / pod)

    def wait_for_readiness_message(self, pods, text):
        urls = [f"http://{self.team.address(pod)}:7111" for pod in pods]
        self.team.wait_until(lambda: all(text in get(f"{url}/readyz")[1] for url in urls))
        self.assertEqual([get(f"{url}/healthz")[0] for url in urls], [200] * len(urls))

    def test_one_lost_volume_is_replaced_but_losing_all_stops_the_service(self):
        objects, notes = install(SMALL)
        env = self.team.follow(notes)
        self.team.create(objects, notes)
        self.lose_volumes("plumeria-1")
        self.team.apply(objects)
        self.token(env)

        pods = self.team.pods(objects)
        self.lose_volumes(*pods)
        self.team.start_missing(objects)
        self.wait_for_readiness_message(pods, "lockctl init")

    def test_with_no_bootstrap_the_members_reject_init(self):
        objects, notes = install({**SMALL, "members": 1, "noBootstrap": True})
        self.assertNotIn("lockctl init", notes)
        self.team.follow(notes)
        self.team.start_missing(objects)
        self.wait_for_readiness_message(["plumeria-1"], "no-bootstrap")
        result = self.team.run("lockctl init", self.team.variables["plumeria-1"], check=False)
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("no-bootstrap", result.stderr)

    def test_a_throwaway_cluster_creates_itself_and_only_its_operator_saves_a_backup(self):
        objects, notes = install({**SMALL, "members": 1, "env": {"LOCK_SERVER_AUTO_INIT": True}})
        self.assertNotIn("lockctl init", notes)
        env = self.team.follow(notes)
        self.team.apply(objects)
        self.token(env)
        self.assertEqual(self.lockctl(env, "me", "snapshot save a.backup", check=False).returncode, DENIED)
        self.lockctl(env, "operator", "snapshot save a.backup")

    def test_access_rules_apply_and_change_without_a_restart(self):
        def values(prefix):
            rules = [
                {"client": "me", "prefix": prefix, "may": ["acquire", "reserve"], "quota": {"lock-entries": 2_000_000}},
                {"client": "spiffe://example.org/Shop", "may": ["list"]},
                {"client": "*", "quota": {"marks": 0}},
            ]
            return {
                **SMALL,
                "members": 1,
                "listenAddress": "0.0.0.0",
                "tls": {"secretName": "own"},
                "access": {"enabled": True, "rules": rules},
                "web": {"enabled": True},
                "env": {
                    "LOCK_SERVER_LOG_FORMAT": "json",
                    "LOCK_SERVER_MAX_CONNECTIONS": 100,
                    "LOCK_SERVER_METRICS_PREFIXES": "cron/,me",
                },
            }

        objects, notes = install(values('<ä "\\>/'), "other")
        env = self.team.follow(notes)
        self.team.create(objects, notes)
        self.lockctl(env, "me", """run '<ä "\\>/x' -- true""")
        self.lockctl(env, "me", """reserve '<ä "\\>/x' --as me --for 1h""")
        self.assertEqual(self.lockctl(env, "me", "run a -- true", check=False).returncode, DENIED)
        self.assertEqual(self.lockctl(env, "web", "run a -- true", check=False).returncode, DENIED)
        self.team.wait_until(lambda: get("http://localhost:7180/v1/locks")[0] == 200)
        self.assertIn("<html", get("http://localhost:7180/")[1])
        self.assertEqual(get(f"http://{self.team.address('other-plumeria-web')}:7180/")[0], 0)
        self.team.wait_until(lambda: "\n" in self.team.read("other-plumeria-1.log"))
        json.loads(self.team.read("other-plumeria-1.log").splitlines()[0])

        changed = render(values("a"), "other")
        self.assertEqual(changed["StatefulSet/other-plumeria"], objects["StatefulSet/other-plumeria"])
        self.team.mount("other-plumeria-1", changed)
        self.team.wait_until(lambda: self.lockctl(env, "me", "run a -- true", check=False).returncode == 0)
        refused = self.lockctl(env, "me", "run --once-per 1h a -- true", check=False)
        self.assertIn("the quota marks = 0 of the client me has been reached", refused.stderr)
        self.assertIn('identity="me"', get(f"http://{self.team.address('other-plumeria-1')}:7111/metrics")[1])

    def test_two_releases_with_cert_manager_are_two_clusters_and_the_page_needs_its_token(self):
        if not shutil.which("openssl"):
            pytest.skip("no openssl")
        values = {**SMALL, "tls": {"certManager": {**CERT_MANAGER, "clients": ["me"]}}}
        web = {"enabled": True, "tokenSecretName": "token", "service": {"enabled": True, "httpsSecretName": "https"}}
        first, first_notes = install({**values, "members": 1})
        second, second_notes = install({**values, "clusterDomain": "cluster.local", "web": web}, "other", first)
        self.team.secrets["token"] = {"token": "0123456789abcdef"}
        https = {"secretName": "https", "dnsNames": ["other-plumeria-web"], "usages": ["server auth"]}
        self.team.issue(first["Certificate/plumeria-member-1"]["spec"] | https)
        self.team.secrets["trust"] = {"ca.crt": self.team.read("tls/ca.crt")}
        self.team.create(first | second, first_notes, second_notes)

        # The same lock is held in both clusters at once.
        inner = " ".join(f"{name}={value}" for name, value in self.team.follow(second_notes).items())
        files = "tls/other-plumeria-client-me"
        inner += f" LOCK_TLS_CA=tls/ca.crt LOCK_TLS_CERT={files}.crt LOCK_TLS_KEY={files}.key"
        command = f"run a -- env {inner} lockctl --connect-timeout {DEADLINE_SECONDS}s run --try a -- echo both"
        self.assertEqual(self.lockctl(self.team.follow(first_notes), "plumeria-client-me", command).stdout, "both\n")

        context = ssl.create_default_context(cafile=self.team.directory / "tls/ca.crt")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        url = "https://other-plumeria-web:7180/v1/locks"
        self.team.wait_until(lambda: get(url, {"Authorization": "Bearer 0123456789abcdef"}, context)[0] == 200)
        self.assertEqual(get(url, context=context)[0], 401)
