"""The deployment and the shutdown of docs/yfs.md."""

from hosts import ADMIN, Host
from manual import Deployment, sample

# `mountpoint` would also accept the read-only cover of a pending mount.
IS_MOUNTED = "findmnt -t fuse.yfs /mnt/shared"


def as_root(host: Host, containing: str) -> str:
    """Runs a sample and returns its output. A sample that shows what a unit is waiting for exits with status 3."""
    status, text = host.attempt(f"cd ~{ADMIN}\n" + sample("yfs", containing).replace("ID=1\n", f"ID={host.number}\n"))
    assert status in (0, 3), text
    return text


class Yfs(Deployment):
    def test_files_outlive_a_reboot_and_a_shutdown_of_all_hosts(self) -> None:
        first, second, third = hosts = self.deploy()
        if first.attempt(": <> /dev/fuse")[0]:
            self.skipTest("no FUSE")
        self.operate(sample("yfs", "lock-server certs"))
        for host in hosts:
            host.install("new/yfs_*.deb")
        # The operator mounts too early on the first host.
        as_root(first, "enable --now yfs-store")
        as_root(first, "/etc/fstab")
        first.eventually("{ systemctl status --full /mnt/shared || true; } | grep 'is waiting.*10.0.0.2:7201'")
        for step in ("enable --now yfs-store", "/etc/fstab"):
            as_root(second, step)
            as_root(third, step)
        self.assertIn("created the store", as_root(first, "yfs init"))
        for host in hosts:
            host.eventually(IS_MOUNTED)
        first.run("echo first > /mnt/shared/first")
        self.assertEqual(third.run("cat /mnt/shared/first"), "first\n")
        self.assertEqual(as_root(second, "yfs status").count("/mnt/shared"), 3)
        # The store rejects a certificate from the lock servers' CA, even if the client trusts the store.
        status, text = second.attempt(
            "cat /etc/yfs/ca.crt /etc/yfs/locks-ca.crt > /tmp/both.crt\n"
            "yfs backup /tmp/copy --store 10.0.0.1:7201,10.0.0.2:7201,10.0.0.3:7201"
            " --tls-cert /etc/yfs/locks.crt --tls-key /etc/yfs/locks.key --tls-ca /tmp/both.crt"
        )
        self.assertNotEqual(status, 0, text)
        self.assertIn("certificate", text)

        # This service writes its file while its host shuts down.
        first.run(
            "systemd-run --property RequiresMountsFor=/mnt/shared --remain-after-exit"
            " --property 'ExecStop=cp /etc/hostname /mnt/shared/stop' true"
        )
        first.reboot()
        first.eventually(IS_MOUNTED)
        self.assertEqual(second.run("cat /mnt/shared/stop"), "h1\n")

        first.run("echo last > /mnt/shared/last")
        self.operate(sample("yfs", "systemctl stop"))
        for host in hosts:
            host.power_off()
        for host in hosts:
            host.wait_until_off()

        second.boot()
        second.eventually("{ systemctl status /mnt/shared || true; } | grep 'is waiting.*10.0.0.1:7201'")
        third.boot()
        second.eventually("grep last /mnt/shared/last")
        first.boot()
        first.eventually("grep first /mnt/shared/first")
        self.assertEqual(first.run("ls /mnt/shared").split(), ["first", "last", "stop"])
