"""docs/operate: deploy.md, members.md, upgrade.md, security.md, monitoring.md and addresses.md."""

from hosts import ADMIN, wait_until
from manual import OPERATOR, Deployment, Holder, commands, replaced, sample

CONFIG = "/etc/plumeria/plumeria.toml"
PID = "systemctl show --value --property MainPID plumeria"
ADD_RULES = """echo 'access-rules = "/etc/plumeria/rules.toml"' >>"""
APPLICATION = "lockctl --credentials locks/nightly/credentials"
# Four clients compete for one lock, and record their token at the start and the end of each acquisition.
LOAD = f"""
for _ in 1 2 3 4; do
    until test -e stop; do
        {APPLICATION} run busy -- sh -c 'echo $LOCK_TOKEN >> tokens; sleep 0.02; echo $LOCK_TOKEN >> tokens' ||
            echo "exit code $?" >> failures
    done >> load.log 2>&1 &
done
wait
"""


class Members(Deployment):
    def test_one_server_grows_to_three_while_a_lock_is_held(self) -> None:
        server, client, *_ = self.add_servers(1, OPERATOR, 2, 3)
        setup, first_lock = sample("operate/deploy", "sudo sh locks/"), sample("operate/deploy", "echo mine")
        self.assertLessEqual(len((setup + first_lock).splitlines()), 4)
        self.assertIn("serving", server.run(setup, ADMIN))
        self.assertEqual(self.operate(first_lock), "mine\n")

        self.operate("scp -r 10.0.0.1:locks .")
        client.export("LOCK_CONFIG=~/locks/operator/lockctl.toml", ADMIN)
        holder = self.hold()
        server.reboot()
        growth = sample("operate/members", "members add")
        members = "1=10.0.0.1:7101"
        for number in "23":
            step = replaced(growth, "1=10.0.0.1:7101,2=10.0.0.2:7101,3=10.0.0.3:7101", members)
            self.operate(step.replace("4", number))
            members += f",{number}=10.0.0.{number}:7101"
        self.wait_for_status("3 of 3 members in sync")
        holder.assert_was_held()

    def test_three_hosts_are_operated_while_a_lock_is_held(self) -> None:
        first, second, third = self.deploy()
        self.expect_shown("deploy", "`setup` lists the directories", self.deployment_output)
        self.expect_shown("deploy", "`lockctl init` returns once", self.deployment_output)
        holder = self.hold()
        self.assertIn("already exists", self.operate("lockctl init locks/bootstrap-code"))
        settings = first.run(sample("operate/deploy", "check-config"), ADMIN)
        self.assertIn("by lockctl init", settings)
        self.expect_shown("deploy", "check-config", settings)
        first.run("test $(stat -c %a:%G /etc/plumeria/tls/member-1.key) = 640:plumeria")
        first.run("test ! -e /etc/plumeria/lockctl.toml -a -s /usr/share/doc/plumeria/examples/alerts.yaml")
        wrong_directory = "scp -r locks/member-2 10.0.0.1:; ssh 10.0.0.1 sudo sh member-2/install"
        self.assertIn("has another member", self.hosts[OPERATOR].fails(wrong_directory, ADMIN))

        self.check_probes_promotion_and_log()

        self.follow("security", "--client nightly")
        self.assertEqual(self.operate(sample("operate/security", "LOCK_CREDENTIALS")), "mine\n")
        rules = sample("operate/security", "[[rule]]") + '[[rule]]\nclient = "operator"\nmay = ["acquire"]\n'
        for host in (third, second, first):
            host.write("/etc/plumeria/rules.toml", rules)
            host.run(f"{ADD_RULES} {CONFIG}")
            restart = sample("operate/members", "systemctl restart").replace(".3", f".{host.number}")
            self.expect_shown("members", "systemctl restart", self.operate(restart))
        self.check_rules_and_quota()
        second.run("systemctl is-active plumeria-backup.timer; systemctl start plumeria-backup")
        second.eventually("curl -s 10.0.0.2:7111/metrics | grep '^plumeria_backup_age_seconds.* [0-9]*$'")

        validity = "curl -sf 10.0.0.1:7111/metrics | grep '^plumeria_certificate.*\"end\"'"
        before = first.run(validity)
        self.follow("security", "rm -r")
        wait_until("the certificate is renewed", lambda: first.run(validity) != before)
        first.run(f"grep access-rules {CONFIG}")

        first.cut_off()
        self.token()
        first.reconnect()
        self.operate("lockctl members wait")

        fourth, ninth = self.add_servers(4, 9)
        for host in (fourth, ninth):
            host.write("/etc/plumeria/rules.toml", rules)
        self.assertIn("4 of 4 members in sync", self.follow("members", "members add 4", with_rules_for=4))
        self.assertIn("member 4 was removed", self.follow("members", "members remove 4"))
        fourth.eventually("systemctl is-failed plumeria")

        second.run("systemctl stop plumeria; rm -r /var/lib/plumeria; systemctl start plumeria")
        self.operate("lockctl members wait")
        third.crash()
        self.assertIn("3 was added", self.follow("members", "members replace 3", with_rules_for=3))
        third.boot()
        third.eventually("systemctl is-failed plumeria && journalctl -u plumeria | grep 'it was replaced'")
        self.assertIn("10.0.0.9:7101", self.operate("lockctl members"))
        holder.assert_was_held()
        self.follow("members", "rm -r locks/operator")

    def follow(self, page: str, containing: str, with_rules_for: int | None = None) -> str:
        """Runs a sample, and compares its output with the next block. Returns the output.

        `with_rules_for` is a new member, whose configuration gets the rules file before the sample copies it.
        """
        script = sample(f"operate/{page}", containing)
        if with_rules_for:
            script = replaced(script, "scp ", f"{ADD_RULES} locks/member-{with_rules_for}/plumeria.toml\nscp ")
        printed = self.operate(script)
        self.expect_shown(page, containing, printed)
        return printed

    def repeat_until_done(self, containing: str, after: str, page: str = "members") -> None:
        """Runs a command from this page that an election can interrupt, and compares its output once it succeeds."""
        command = commands(f"operate/{page}", containing).strip()
        self.hosts[OPERATOR].eventually(f"{command} > printed", ADMIN)
        self.expect_shown(page, after, self.operate("cat printed"))

    def check_probes_promotion_and_log(self) -> None:
        operator = self.hosts[OPERATOR]
        operator.eventually("lockctl members promote 1; curl -s 10.0.0.1:7111/readyz | grep ^primary", ADMIN)
        # Without a terminal, curl also prints its progress.
        probes = commands("operate/monitoring", "/healthz").replace("curl", "curl --no-progress-meter")
        self.expect_shown("monitoring", "## Health", self.operate(probes))

        self.repeat_until_done("members promote 2", after="### Change the primary")
        self.operate("lockctl members wait")
        log = "journalctl -u plumeria --output cat"
        self.hosts[1].eventually(f"{log} | grep 'serving on' | tail -n 1 | grep backup")
        self.expect_shown("monitoring", "## Logs", self.hosts[1].run(log))

    def check_rules_and_quota(self) -> None:
        refusal = self.hosts[OPERATOR].fails(commands("operate/security", "run deploy"), ADMIN)
        self.expect_shown("security", "exits with 77", refusal)
        usage = self.operate("lockctl --credentials locks/nightly/credentials run backup/db -- lockctl usage")
        self.expect_shown("security", "## Quotas", usage)

    def test_the_package_is_upgraded_under_load_from_older_clients_and_purged(self) -> None:
        members = self.deploy("former/plumeria_*.deb")
        self.operate(sample("operate/security", "--client nightly"))
        holder = Holder(self.hosts[OPERATOR], ADMIN, APPLICATION, flags="")
        self.operate(f"touch tokens failures; ({LOAD} touch stopped) > /dev/null 2>&1 &")
        for host in reversed(members):
            before = host.run(PID)
            host.install()
            host.run(f"cmp /proc/$({PID})/exe /usr/bin/lock-server; grep -q alerts.yaml /var/lib/dpkg/info/plum*.list")
            self.assertNotEqual(host.run(PID), before)
            self.assertNotIn("warning", self.operate("lockctl members wait"))
            # The upgraded member serves the clients and the backup timers of both versions.
            self.hosts[OPERATOR].eventually(f"lockctl members promote {host.number}", ADMIN)
            for member in members:
                member.run("systemctl start plumeria-backup")
            self.operate("lockctl snapshot save --overwrite saved")
            self.assertIn("operator", self.hosts[OPERATOR].fails(f"{APPLICATION} snapshot save stolen", ADMIN))
            self.operate("count=$(wc -l < tokens); until (($(wc -l < tokens) > count + 20)); do sleep 0.2; done")
        self.operate("touch stop; until test -e stopped; do sleep 0.2; done")
        holder.assert_was_held()
        self.assertEqual(self.operate("cat failures"), "", self.operate("cat load.log"))
        tokens = [int(it) for it in self.operate("cat tokens").split()]
        print(f"acquisitions during the upgrade: {len(tokens) // 2}")
        self.assertEqual(tokens[::2], tokens[1::2])
        self.assertEqual(tokens[::2], sorted(set(tokens)))

        self.hosts[OPERATOR].install()
        self.repeat_until_done("upgrade --yes", after="## Switch to clock tokens", page="upgrade")

        host = members[2]
        host.run('systemctl start plumeria-backup; apt remove --yes plumeria; test -n "$(ls /var/lib/plumeria)"')
        host.fails("systemctl is-active plumeria plumeria-backup.timer")
        host.run(
            f"apt purge --yes plumeria; test ! -e /var/lib/plumeria; ls {CONFIG} /var/lib/plumeria-backup/*.backup"
        )
        self.assertEqual(host.run("find /etc/systemd -name 'plumeria*'"), "")

    def test_only_its_group_can_call_the_packaged_http_service(self) -> None:
        (host,) = self.add_servers(1)
        host.run(sample("operate/deploy", "sudo sh locks/"))
        host.run("""
            lock-server setup locks --cluster 1=10.0.0.1:7101 --client nightly
            install -g plumeria -m 640 -t /etc/plumeria locks/nightly/lockctl.toml
            install -g plumeria -m 640 -t /etc/plumeria/tls locks/nightly/tls/nightly.*
            cp /usr/share/doc/plumeria/examples/plumeria-http.service /etc/systemd/system
            systemctl enable --now plumeria-http
        """)
        host.eventually("curl --fail 127.0.0.1:7180/readyz")
        read_token = "token=$(cat /var/lib/plumeria-http/token)"
        self.assertIn("Permission denied", host.fails(read_token, ADMIN))
        self.assertIn("401", host.fails("curl --fail -sS 127.0.0.1:7180/v1/locks", ADMIN))
        host.run(f"usermod -aG plumeria-http {ADMIN}")
        host.run(f'{read_token}; curl --fail -H "Authorization: Bearer $token" 127.0.0.1:7180/v1/locks', ADMIN)
        host.fails("cat /etc/plumeria/tls/member-1.key", ADMIN)

    def test_a_tunnel_to_one_backup_serves_locks_and_the_operator(self) -> None:
        _, backup, _ = self.deploy()
        self.operate("lockctl members promote 1")
        backup.run(f"sed -i s/^#forward-listen/forward-listen/ {CONFIG}; systemctl restart plumeria")
        self.operate("lockctl members wait")
        self.hosts[OPERATOR].run(
            "nft 'add table ip t; add chain ip t c { type filter hook output priority 0; };"
            " add rule ip t c tcp dport 7101 drop'"
        )
        self.assertIn("3 of 3 members in sync", self.operate(sample("operate/addresses", "ssh -fN")))
        lockctl = "lockctl --endpoints 127.0.0.1:7121"
        self.assertEqual(self.operate(f"{lockctl} run --once-per 24h nightly -- echo mine"), "mine\n")
        self.hosts[OPERATOR].eventually(f"{lockctl} history | grep nightly", ADMIN)
        self.assertIn("nightly", self.operate(f"{lockctl} snapshot save saved; lock-server show saved nightly"))

    def test_a_member_that_cannot_start_says_why_and_starts_when_it_can(self) -> None:
        (host,) = self.add_servers(1)
        host.run("lock-server setup locks --cluster 1=10.0.0.7:7101")
        host.run("sh locks/member-1/install > log 2>&1 &")
        host.eventually("grep 'this host has no interface with that address' log")

        host.run("systemd-run --unit squatter systemd-socket-activate --listen 7111 --accept true")
        host.eventually("ss -ltn | grep :7111")
        host.run("ip address add 10.0.0.7/24 dev host0")
        host.eventually("grep '7111: the address is in use' log")
        host.run("systemctl stop squatter")
        host.eventually("systemctl is-active plumeria")

        host.run(f"systemctl stop plumeria; echo 'lunch = 1' >> {CONFIG}")
        self.assertRegex(host.fails("sh locks/member-1/install"), "has not started: .*lunch")

        host.run(f"sed -i /^lunch/d {CONFIG}; mv /usr/bin/lock-server .; sh locks/member-1/install > log 2>&1 &")
        host.eventually("grep 'ended with status 203' log")
        host.run("systemctl stop plumeria; mv lock-server /usr/bin")

        host.run("install -d -o plumeria /var/tmp/disk")
        host.run(f"sed -i 's|^data-dir.*|data-dir = \"/var/tmp/disk\"|; /^cluster/s/7101/7102/' {CONFIG}")
        self.assertRegex(host.fails("sh locks/member-1/install"), "(?s)another list of members.*[Rr]ead-only")
        host.run(f"sed -i /^cluster/s/7102/7101/ {CONFIG}")

        host.run("install -d -o plumeria /srv/disk")
        host.run(f"sed -i 's|^data-dir.*|data-dir = \"/srv/disk/data\"|' {CONFIG}")
        host.run("sh locks/member-1/install; lockctl --config locks/operator/lockctl.toml init locks/bootstrap-code")
        host.run('test -n "$(ls /srv/disk/data)"; systemctl start plumeria-backup')
        self.assertIn("Read-only", host.fails(f"nsenter --mount --target $({PID}) touch /var/lib/plumeria-backup/a"))

    def test_a_member_with_the_example_configuration_creates_its_cluster_only_once(self) -> None:
        (host,) = self.add_servers(1)
        host.run(f"""
            install -D -m 644 /usr/share/doc/plumeria/examples/plumeria.toml {CONFIG}
            sed -i 's/^cluster = .*/cluster = "1=127.0.0.1:7101"/; s/^#metrics-listen/metrics-listen/' {CONFIG}
            systemctl enable --now plumeria
        """)
        lock = "lockctl --endpoints 127.0.0.1:7101 --connect-timeout 3m run a -- true"
        is_waiting = "curl -s 127.0.0.1:7111/readyz | grep 'lockctl init'"
        host.eventually(is_waiting)
        host.run("export LOCK_ENDPOINTS=127.0.0.1:7101\n" + sample("operate/deploy", "lockctl init\n") + lock)
        host.run("systemctl stop plumeria; rm -r /var/lib/plumeria; systemctl start plumeria")
        host.eventually(is_waiting)

        # When root runs a restore, the files end up owned by the directory's owner.
        host.run("systemctl stop plumeria; find /var/lib/plumeria -mindepth 1 -delete")
        host.run(f"lock-server restore --config {CONFIG} --max-lease 1s")
        self.assertEqual(host.run("find /var/lib/plumeria ! -user plumeria"), "")
        host.run("chown -R root /var/lib/plumeria")
        self.assertIn("chown -R", host.fails(f"sudo -u plumeria lock-server --config {CONFIG}"))
        host.run(f"systemctl start plumeria; {lock}")
