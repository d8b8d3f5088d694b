"""Makes the mistakes that a new operator would. Each must be rejected, be harmless, or fire an alert that identifies
what is affected.
"""

import json
import math
import os
import shutil
import signal
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from setting import AS_OPERATOR, AS_TEAM, MEMBERS, ROOT, TEAM, Setting, get, rules, until

# A busy machine has slow flushes and unplanned failovers, so these alerts can fire with good reason.
ALERTS = 'ALERTS{alertname!~"PlumeriaDiskSlow|PlumeriaLeaseTooShort|PlumeriaPrimaryUnstable"%s}'
EACH_MINUTE = "run --time-zone UTC --schedule '* * * * *'"


def fires(setting: Setting, alert: str, **subject: str) -> None:
    """Waits for an alert with these labels. Its summary must mention them, and it must link to the manual."""

    def has_fired() -> bool:
        wanted = {"alertname": f"Plumeria{alert}", **subject}
        for it in setting.api("alerts")["alerts"]:
            if it["state"] == "firing" and wanted.items() <= it["labels"].items():
                summary, link = it["annotations"]["summary"], it["annotations"]["runbook_url"]
                assert all(value in summary for value in subject.values()), summary
                assert (ROOT / "docs" / link.split("/docs/")[1].split("#")[0]).is_file(), link
                print(f"  {alert}: {summary}", flush=True)
                return True
        return False

    until(f"{alert} fires for {subject}", has_fired)


def set_quota(setting: Setting, sessions: int) -> None:
    def fingerprints() -> set[str]:
        pages = [get(instance, "/metrics") for instance in setting.instances.values()]
        return {line for page in pages for line in page.splitlines() if line.startswith("plumeria_access_rules_info")}

    before = fingerprints()
    setting.set_rules(rules(sessions))
    until("all members have the quota", lambda: not fingerprints() & before)


def a_job_fails_or_its_command_is_missing(setting: Setting) -> None:
    for name, command, status in (("team/fails", "false", 1), ("team/typo", "no-such-command", 127)):
        setting.lockctl(AS_TEAM, f"run --time-zone UTC --schedule @yearly {name} -- {command}", status)
        fires(setting, "JobFailed", name=name)


def a_monthly_job_changes_to_every_minute(setting: Setting) -> None:
    setting.lockctl(AS_TEAM, "run --time-zone UTC --schedule @monthly team/report -- true")
    line = f"{EACH_MINUTE} team/report -- echo worked"
    until("the new schedule applies", lambda: setting.lockctl(AS_TEAM, line, None).startswith("worked"))
    # A second line with the same name and the old schedule must not succeed.
    setting.lockctl(AS_TEAM, "run --time-zone UTC --schedule @monthly team/report -- true", 78)
    fires(setting, "JobScheduleChanged", name="team/report")


def a_quota_is_full(setting: Setting) -> None:
    set_quota(setting, 1)
    holder = setting.spawn("holder", setting.command(AS_TEAM, "run team/held -- sleep 600"))
    until("it holds the lock", lambda: "team/held" in setting.lockctl(AS_OPERATOR, "locks"))
    for line in ("run --try team/other -- true", f"{EACH_MINUTE} team/report -- true"):
        assert "quota" in setting.lockctl(AS_TEAM, line, 69)
    fires(setting, "QuotaReached", identity=TEAM, resource="sessions")
    fires(setting, "QuotaNearLimit", identity=TEAM, resource="sessions")
    fires(setting, "JobOverdue", name="team/report")
    holder.terminate()
    holder.wait()
    set_quota(setting, 20)
    # This run counts a missed start, which no restart may count again.
    setting.lockctl(AS_TEAM, f"{EACH_MINUTE} team/report -- true")


def an_operator_ends_the_sessions_of_a_team(setting: Setting) -> None:
    def sessions() -> int:
        return setting.lockctl(AS_OPERATOR, "sessions --json").count(TEAM)

    workers = [setting.spawn("worker", setting.command(AS_TEAM, "run team/held -- sleep 600")) for _ in range(3)]
    until("all have a session", lambda: sessions() == 3)
    assert "sessions = 0" in setting.lockctl(AS_OPERATOR, f"end-session --identity {TEAM}")
    set_quota(setting, 0)
    setting.lockctl(AS_OPERATOR, f"end-session --identity {TEAM}", None)
    until("the printed remedy works", lambda: sessions() == 0)
    setting.lockctl(AS_TEAM, "run team/held -- true", 69)
    for worker in workers:
        worker.terminate()
        assert worker.wait() != 0
    set_quota(setting, 20)


def a_holder_crashes(setting: Setting) -> None:
    holder = setting.spawn("holder", setting.command(AS_TEAM, "run team/crash -- sleep 600"))
    until("it holds the lock", lambda: "team/crash" in setting.lockctl(AS_OPERATOR, "locks"))
    holder.kill()
    until("its lease ends", lambda: "team/crash" not in setting.lockctl(AS_OPERATOR, "locks"))
    fires(setting, "LocksLost", job="drill")


def a_template_empties_the_rules(setting: Setting) -> None:
    setting.set_rules("")
    for instance in setting.instances.values():
        fires(setting, "AccessRulesRejected", instance=instance)
    setting.lockctl(AS_TEAM, "run team/a -- true")
    setting.set_rules(rules())


def a_team_serves_the_page_and_empties_its_access_token(setting: Setting) -> None:
    serve = f"serve --listen {setting.web} --token-file token --trust-local"
    setting.spawn("web", setting.command(AS_TEAM, serve))
    searches = [f"search?list={name}" for name in ("locks", "sessions", "marks", "jobs")]
    for path in (*searches, "status", "deadlocks", "history", "why?name=team/a", "changes?name=team/a"):
        until(path, partial(get, setting.web, f"/v1/{path}"))
    assert "team/fails" in get(setting.web, "/v1/search?list=jobs")
    (setting.directory / "token").write_text("")
    fires(setting, "HttpFileRejected", instance=setting.web, file="token")
    (setting.directory / "token").write_text("a-token-for-the-drill")


def a_backup_gets_other_files(setting: Setting) -> None:
    setting.lockctl(AS_OPERATOR, "delete-mark --prefix team/", None)
    first, second = set(MEMBERS) - {setting.primary()}
    setting.certs("other")
    files = [
        setting.directory / name for name in (f"tls/member-{first}.crt", f"rules-{first}.toml", f"ca-{second}.crt")
    ]
    before = [file.read_text() for file in files]
    wrong = [before[0][:300], rules(7), before[2] + (setting.directory / "other/ca.crt").read_text()]
    for file, text in zip(files, wrong, strict=True):
        file.write_text(text)
    for alert, member in (("TlsFilesRejected", first), ("AccessRulesDiffer", first), ("AuthoritiesDiffer", second)):
        fires(setting, alert, instance=setting.instances[member])
    warnings = (f"member {first} rejected its TLS files", "access rules differ", "CA certificates differ")
    until("the status warns", lambda: all(it in setting.lockctl(AS_OPERATOR, "status --json") for it in warnings))
    for file, text in zip(files, before, strict=True):
        file.write_text(text)


def the_clock_of_the_primary_is_ten_minutes_behind(setting: Setting) -> None:
    wrong = setting.primary()
    setting.set_clock(wrong, -600)
    setting.lockctl(AS_TEAM, "run --once-per 1s team/on-time -- true")
    fires(setting, "ClocksDiffer", member=str(wrong))
    assert f"the clock of member {wrong} is 600 s behind" in setting.lockctl(AS_OPERATOR, "status --json")
    until("it has handed over", lambda: setting.primary() != wrong)
    setting.set_clock(wrong, 0)


def the_backup_timer_has_stopped(setting: Setting) -> None:
    yesterday = time.time() - 24 * 3600
    os.utime(setting.directory / "saved.backup", (yesterday, yesterday))
    fires(setting, "BackupOld", instance=setting.instances[1])
    setting.save_backup()


def a_script_deletes_a_data_directory(setting: Setting) -> None:
    member = min(set(MEMBERS) - {setting.primary()})
    shutil.rmtree(setting.directory / f"data-{member}", ignore_errors=True)
    fires(setting, "StoreUnlinked", instance=setting.instances[member])
    assert "was deleted or replaced" in setting.lockctl(AS_OPERATOR, "status --json")
    setting.members.stop([member], signal.SIGTERM)
    setting.start_member(member)
    setting.lockctl(AS_OPERATOR, "members wait")


def all_alerts_resolve_after_their_remedies(setting: Setting) -> None:
    until("no alert is left", lambda: not setting.query(ALERTS % ""))
    assert "warnings" not in json.loads(setting.lockctl(AS_OPERATOR, "status --json"))


def a_rolling_restart_and_a_failover_fire_no_alert(setting: Setting) -> None:
    def restart(member: int, how: signal.Signals) -> None:
        setting.members.stop([member], how)
        setting.lockctl(AS_TEAM, "run team/a -- true")
        setting.start_member(member)
        until("it is ready", partial(get, setting.instances[member], "/readyz"))

    began, left = time.time(), set(MEMBERS)
    while left:
        # The worst order stops the primary each time.
        member = min(left & {setting.primary()} or left)
        restart(member, signal.SIGTERM)
        left.remove(member)
    restart(setting.primary(), signal.SIGKILL)
    later = f"timestamp(plumeria_ready) > {time.time() + 20}"
    until("Prometheus has seen the time after it", lambda: len(setting.query(later)) == len(MEMBERS))
    window = f"[{math.floor(time.time() - began)}s]"
    fired = setting.query(ALERTS % ',alertstate="firing"' + window)
    assert not fired, fired
    # The four planned failovers lead to view 5, and the alert tolerates two more.
    if not setting.query("plumeria_view > 7"):
        assert not setting.query('ALERTS{alertname="PlumeriaPrimaryUnstable"}' + window)
    else:
        print("  PrimaryUnstable is not checked, because there were unplanned failovers")
    for counter in ("runs_failed", "missed_starts", "tenures_lost"):
        assert len(setting.query(f"plumeria_{counter}_total == 0 < max_over_time(plumeria_{counter}_total[1h])")) == 3
    assert all(rule["health"] == "ok" for group in setting.api("rules")["groups"] for rule in group["rules"])


def test_each_mistake_is_refused_harmless_or_fires_an_alert(tmp_path: Path) -> None:
    """The steps depend on each other, so they are one test."""
    with ExitStack() as stack:
        try:
            setting = Setting(tmp_path, stack)
            for step in (
                a_job_fails_or_its_command_is_missing,
                a_monthly_job_changes_to_every_minute,
                a_template_empties_the_rules,
                a_holder_crashes,
                a_quota_is_full,
                an_operator_ends_the_sessions_of_a_team,
                a_team_serves_the_page_and_empties_its_access_token,
                a_backup_gets_other_files,
                all_alerts_resolve_after_their_remedies,
                a_rolling_restart_and_a_failover_fire_no_alert,
                # These change the view, so they follow the step that counts views.
                the_clock_of_the_primary_is_ten_minutes_behind,
                the_backup_timer_has_stopped,
                a_script_deletes_a_data_directory,
                all_alerts_resolve_after_their_remedies,
            ):
                print(step.__name__.replace("_", " "), flush=True)
                step(setting)
        except Exception:
            for log in sorted(tmp_path.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
            raise
