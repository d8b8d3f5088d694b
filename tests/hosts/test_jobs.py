"""The cron line and the timer of docs/guides/scheduled-jobs.md. They start each minute instead of each hour."""

import time
from collections.abc import Callable

from hosts import ADMIN, Host, wait_until
from manual import Deployment, replaced, sample

PAGE = "guides/scheduled-jobs"
# Runs until the test stops it, and shows that it is not paused.
REPORT = """#!/bin/sh
cd /var/lib/reports
echo $LOCK_PERIOD >> starts
until rm finish 2> /dev/null; do echo >> ticks; sleep 0.2; done
echo $LOCK_PERIOD >> ends
"""


class Jobs(Deployment):
    def setUp(self) -> None:
        super().setUp()
        self.members = self.deploy()
        self.runners = self.members[:2]
        self.operate(sample(PAGE, "--client reports") + "scp -r locks/reports 10.0.0.2:")
        for host in self.runners:
            host.run("useradd --system --create-home --home-dir /var/lib/reports reports")
            host.run("touch starts ticks ends", "reports")
            host.write("/opt/report.sh", REPORT)
            host.run("chmod +x /opt/report.sh")
            host.run(sample(PAGE, "sudo -u reports"), ADMIN)

    def lines(self, host: Host, file: str) -> list[str]:
        return host.run(f"cat /var/lib/reports/{file}").splitlines()

    def running(self) -> list[Host]:
        return [it for it in self.runners if it.succeeds("pgrep --exact report.sh")]

    def next_runner(self) -> Host:
        wait_until("the job runs", self.running)
        (runner,) = self.running()
        return runner

    def pause_by_outage(self, runner: Host) -> int:
        """Stops all members until the job is paused. Returns the number of its ticks."""
        for host in self.members:
            host.run("systemctl stop plumeria")
        runner.eventually("pgrep --exact --runstates T report.sh")
        # The signal reaches the job's processes one at a time.
        time.sleep(1)
        return len(self.lines(runner, "ticks"))

    def end_outage(self) -> None:
        for host in self.members:
            host.run("systemctl start plumeria")

    def check(self, stop: Callable[[Host], object], start: Callable[[Host], object]) -> None:
        runner = self.next_runner()
        ticks = self.pause_by_outage(runner)
        self.end_outage()
        wait_until("the job continues", lambda: len(self.lines(runner, "ticks")) > ticks)
        runner.run("touch finish; until test -s ends; do sleep 0.2; done", "reports")

        runner = self.next_runner()
        ticks = self.pause_by_outage(runner)
        stop(runner)
        runner.eventually("! pgrep --exact report.sh")
        self.assertEqual(len(self.lines(runner, "ticks")), ticks, "a paused job has continued without its lock")
        self.end_outage()
        start(runner)

        self.next_runner().reboot()
        self.next_runner()
        starts = [period for host in self.runners for period in self.lines(host, "starts")]
        self.assertEqual((len(starts), len(set(starts))), (4, 4), starts)
        self.assertEqual(sum(len(self.lines(host, "ends")) for host in self.runners), 1)

    def test_the_cron_line_runs_once_per_period_through_an_outage_a_stop_and_a_reboot(self) -> None:
        for host in self.runners:
            host.write("/etc/cron.d/report", replaced(sample(PAGE, " reports  /usr"), "0 * * * *", "* * * * *"))
        self.check(lambda host: host.run("kill $(pgrep --oldest --euid reports lockctl)"), lambda _: None)

    def test_the_timer_runs_once_per_period_through_an_outage_a_stop_and_a_reboot(self) -> None:
        for host in self.runners:
            service, timer = sample(PAGE, "[Service]"), sample(PAGE, "[Timer]")
            host.write("/etc/systemd/system/report.service", replaced(service, "@hourly", '"* * * * *"'))
            host.write("/etc/systemd/system/report.timer", replaced(timer, "*:00:00", "*:*:00"))
            host.run("systemctl enable --now report.timer")
        self.check(
            lambda host: host.run("systemctl stop report.timer report"),
            lambda host: host.run("systemctl start report.timer"),
        )
