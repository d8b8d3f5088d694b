"""The fleet reboot in docs/guides/reservations.md. The hosts double as the members."""

import json

from hosts import ADMIN, Host, wait_until
from manual import Deployment, sample

PAGE = "guides/reservations"
HEALTHY = """#!/bin/sh
echo >> /run/checks
test ! -e /var/lib/broken
"""
# Records the time before the member stops, and the time after it has started. The hosts share one clock.
RECORDER = """[Unit]
After=plumeria.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'date +%%s%%N >> /var/lib/times'
ExecStop=sh -c 'date +%%s%%N >> /var/lib/times'

[Install]
WantedBy=multi-user.target
"""


def times(host: Host) -> list[int]:
    """Returns the times at which the host went down and came up, alternating. Works even while the host is down."""
    return [int(it) for it in (host.directory / "root/var/lib/times").read_text().split()[1:]]


class Reboots(Deployment):
    def holders(self) -> list[str]:
        listing = self.operate("lockctl --connect-timeout 1m reservations --json 2> /dev/null")
        return [it["holder"] for it in json.loads(listing)]

    def test_the_members_reboot_one_at_a_time_and_an_unhealthy_one_stops_the_others(self) -> None:
        members = self.deploy()
        holder = self.hold()
        enable, start = sample(PAGE, "sudo systemctl").splitlines()
        self.operate(sample("guides/scheduled-jobs", "--client reports"))
        for host in members:
            self.operate(f"scp -r locks/reports 10.0.0.{host.number}:")
            host.run("useradd --system reports")
            host.run(sample("guides/scheduled-jobs", "sudo -u reports"), ADMIN)
            for unit in ("reboot-in-turn", "reboot-done"):
                path = f"/etc/systemd/system/{unit}.service"
                host.write(path, sample(PAGE, path))
            host.write("/etc/systemd/system/recorder.service", RECORDER)
            host.write("/usr/local/bin/healthy", HEALTHY)
            host.run("chmod +x /usr/local/bin/healthy; systemctl enable --now recorder")
            host.run(f"{enable}; sudo touch /var/lib/broken", ADMIN)

        # All hosts wait behind this reservation, so that they compete for the permit.
        self.operate("lockctl reserve reboot --limit 1 --as operator --forever")
        for host in members:
            host.run(start, ADMIN)
        wait_until("all hosts wait", lambda: len(json.loads(self.operate("lockctl why --json"))) == len(members))
        self.operate("lockctl unreserve reboot --as operator")

        wait_until("a host has rebooted", lambda: any(len(times(it)) == 2 for it in members))
        (first,) = (it for it in members if times(it))
        first.eventually("test $(wc -l < /run/checks) -ge 3")
        self.assertEqual(self.holders(), [first.name])
        self.assertEqual([it for it in members if times(it)], [first])

        for host in sorted(members, key=lambda it: it is first):
            host.run("rm /var/lib/broken")
        wait_until("all hosts have rebooted", lambda: all(len(times(it)) == 2 for it in members))
        wait_until("the permit is free", lambda: not self.holders())
        events = [time for downtime in sorted(map(times, members)) for time in downtime]
        self.assertEqual(events, sorted(events), "two hosts were down at once")
        self.wait_for_status("3 of 3 members in sync")
        holder.assert_was_held()
