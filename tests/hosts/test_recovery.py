"""docs/operate/backup.md."""

import time

from hosts import ADMIN, Host
from manual import OPERATOR, Deployment, replaced, sample

PAGE = "operate/backup"
JOB = "lockctl --connect-timeout 3m run --lease 2s --once-per 365d orders/report -- echo ran"
WATCHDOG_SECONDS = 30


class Recovery(Deployment):
    def setUp(self) -> None:
        super().setUp()
        self.members = self.deploy()
        self.assertIn("ran", self.operate(JOB))
        self.last_token = self.token()

    def restore(self, host: Host, containing: str, max_lease: str = "1s") -> str:
        command = replaced(sample(PAGE, containing), '"$MAX_LEASE"', max_lease)
        return host.run(command.replace("cat plumeria.backup", "cat /var/lib/plumeria-backup/plumeria.backup"), ADMIN)

    def assert_has_recovered(self) -> None:
        self.wait_for_status("3 of 3 members in sync")
        self.assertGreater(self.token(), self.last_token)
        self.assertNotIn("ran", self.operate(JOB).splitlines())

    def test_a_survivor_is_restored_and_the_old_hosts_start_only_without_their_data(self) -> None:
        survivor, *lost = self.members
        self.operate("lockctl members wait")
        for host in lost:
            host.crash()
        survivor.run(sample(PAGE, "install -d"), ADMIN)
        self.expect_shown("backup", "restore --config", self.restore(survivor, "restore --config"))
        self.wait_for_status("lockctl members remove 2 3 --data-destroyed")
        self.assertIn("--data-destroyed", self.hosts[OPERATOR].fails("lockctl members remove 2 3", ADMIN))
        # The operator is wrong about the data, which leaves only the check at startup.
        self.operate("lockctl members remove 2 3 --data-destroyed")
        for host in lost:
            host.boot()
        for host in lost:
            host.eventually("journalctl --boot -u plumeria | grep 'another cluster'")
            host.eventually("systemctl is-active multi-user.target")
            host.fails("ss -ltn | grep :7101")
        for member, host in enumerate(lost, 2):
            self.operate(f"lockctl members add {member} 10.0.0.{member}:7101")
            host.run(sample(PAGE, "install -d") + sample(PAGE, "{} + &&"), ADMIN)
            self.operate(f"lockctl members wait {member}")
        self.assert_has_recovered()

    def test_a_member_that_stays_stopped_lets_its_host_boot_and_starts_when_the_record_is_deleted(self) -> None:
        host = self.members[2]
        host.run("systemctl stop plumeria; touch /var/lib/plumeria/replaced")
        host.reboot()
        host.eventually("systemctl is-active multi-user.target")
        self.assertIn("waiting to start: this member stays stopped", host.run("systemctl status --full plumeria"))
        time.sleep(WATCHDOG_SECONDS + 5)
        host.run("rm /var/lib/plumeria/replaced")
        self.wait_for_status("3 of 3 members in sync")
        self.assertEqual(host.run("systemctl show --value --property NRestarts plumeria"), "0\n")

    def test_a_restore_on_the_hosts_of_an_earlier_drill_has_the_latest_marks(self) -> None:
        spares = self.add_servers(4, 5, 6)
        later_job = replaced(JOB, "orders/report", "orders/later")
        self.operate("lockctl snapshot save plumeria.backup; mkdir drill; cp -r locks plumeria.backup drill")
        self.assertIn("ran", self.operate(later_job))
        self.operate("lockctl snapshot save --overwrite plumeria.backup")

        def restore_on_spares(directory: str) -> None:
            for host in spares:
                host.run(sample(PAGE, "disable --now"), ADMIN)
            self.operate(f"cd {directory}\n" + sample(PAGE, "lock-server setup") + sample(PAGE, "scp -r"))
            spares[0].run(replaced(sample(PAGE, "restore - "), '"$MAX_LEASE"', "1s"), ADMIN)
            self.operate(f"lockctl --config {directory}/locks/operator/lockctl.toml members wait --timeout 3m")

        restore_on_spares("drill")
        spares[0].run("systemctl start plumeria-backup")
        for host in self.members:
            host.crash()
        restore_on_spares(".")
        self.assert_has_recovered()
        self.assertNotIn("ran", self.operate(later_job).splitlines())

    def test_after_losing_all_data_only_the_scheduled_backup_brings_the_cluster_back(self) -> None:
        first, *others = self.members
        self.hosts[OPERATOR].run(f"install -d -o {ADMIN} /backup")
        self.assertRegex(self.operate(sample(PAGE, "snapshot save")), "orders/report +mark")
        first.run("systemctl start plumeria-backup")
        for host in self.members:
            host.run("systemctl stop plumeria; rm -r /var/lib/plumeria")
        for host in self.members:
            host.reboot()
        self.assertIn("its data is lost", self.hosts[OPERATOR].fails("lockctl init locks/bootstrap-code", ADMIN))

        for host in self.members:
            host.run(sample(PAGE, "install -d"), ADMIN)
        # The wait must last until all members have joined, so that the status shows it.
        self.restore(first, "restore - ", max_lease="30s")
        for host in others:
            host.run(sample(PAGE, "{} + &&"), ADMIN)
        self.wait_for_status("3 of 3 members in sync")
        self.expect_shown("backup", "it shows the remaining time", self.status())
        self.assert_has_recovered()
