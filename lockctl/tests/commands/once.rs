//! Tests for `lockctl run --schedule` and `--once-per`, and for their marks and outcomes.

use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode, Period, RunOutcome};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::job::Job;
use crate::program::{self, lockctl, output, until};
use crate::server::Server;

const DAY_S: u64 = 24 * 3600;

/// A daily period whose boundaries are 12 h away, so that no test crosses one.
struct Today {
    from_s: u64,
}

impl Today {
    fn new() -> Self {
        Today { from_s: SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() - DAY_S / 2 }
    }

    fn options(&self) -> String {
        format!("--once-per 1d --offset {}s", self.from_s % DAY_S)
    }

    /// The exit status, stdout and stderr of an invocation with these extra words before `--`.
    fn run(&self, server: &Server, words: &str, script: &str) -> (i32, String, String) {
        let line = format!("run --connect-timeout 20s {} {words} -- sh -c", self.options());
        output(&server.endpoint, &line.split(' ').chain([script]).collect::<Vec<_>>())
    }

    fn spawn(&self, server: &Server, words: &str) -> Job {
        Job::spawn(server, &format!("{} {words}", self.options()))
    }
}

#[test]
fn only_one_of_many_hosts_runs_a_short_job_even_across_a_failover_and_a_restart() {
    let mut server = Server::start_members(3);
    let today = Today::new();
    until("all members are in sync", || output(&server.endpoint, &["status"]).1.contains("3 of 3 members in sync"));
    let line = format!("run {} report -- echo ran", today.options());
    let hosts = [(); 6].map(|()| {
        let mut host = lockctl(&server.endpoint, &line.split(' ').collect::<Vec<_>>());
        host.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    let ended = hosts.map(|host| (host.id(), host.wait_with_output().expect("it ends")));
    assert!(ended.iter().all(|(_, host)| host.status.success()), "{ended:?}");
    let runners: Vec<u32> = ended.iter().filter(|(_, host)| host.stdout == b"ran\n").map(|(pid, _)| *pid).collect();
    let [runner] = runners[..] else { panic!("exactly one runs: {ended:?}") };
    let is_skipped = |server: &Server| {
        let (exit, stdout, stderr) = today.run(server, "report", "echo ran");
        assert_eq!((exit, stdout.as_str()), (0, ""), "{stderr}");
        assert!(stderr.starts_with("lockctl: skipped report: "), "{stderr}");
        assert!(stderr.contains(&format!("pid {runner}) started it at 2")), "{stderr}");
    };
    is_skipped(&server);
    let primary = server.json(&["status"])["view"]["primary"].as_u64().expect("a primary");
    let primary = usize::try_from(primary).expect("it is small") - 1;
    server.kill(primary);
    is_skipped(&server);
    for member in (0..3).filter(|member| *member != primary) {
        server.kill(member);
    }
    for member in 0..3 {
        server.restart(member);
    }
    is_skipped(&server);
}

/// Sleeps until shortly before a period of this length starts, and returns that start.
pub(crate) fn just_before_period(length: Duration) -> SystemTime {
    let lead = Duration::from_millis(800);
    let current = Period::containing(SystemTime::now() + lead, length, Duration::ZERO).expect("a period");
    let start = UNIX_EPOCH + Duration::from_millis(current.until_ms());
    std::thread::sleep((start - lead).duration_since(SystemTime::now()).unwrap_or_default());
    start
}

#[test]
fn a_call_just_before_a_period_waits_for_it_and_counts_towards_it() {
    let cases: [(&str, &[&str]); 2] =
        [("plain", &["--once-per", "10s"]), ("hasty", &["--once-per", "10s", "--wait", "1ms"])];
    check_early_calls(Duration::from_secs(10), &cases);
}

#[test]
#[ignore = "waits for up to a minute; tests/scripts/long runs it"]
fn a_call_just_before_a_scheduled_start_waits_for_it_and_counts_towards_it() {
    check_early_calls(Duration::from_secs(60), &[("scheduled", &["--schedule", "TZ=UTC * * * * *"])]);
}

/// Invokes each job, given by its name and options, just before a period of this length starts.
fn check_early_calls(length: Duration, jobs: &[(&str, &[&str])]) {
    let (server, _client) = Server::serving();
    let start = just_before_period(length);
    program::in_parallel(jobs, |(name, options)| {
        let line = [&["run"], options, &[name, "--", "sh", "-c", "echo $LOCK_PERIOD; date -u +%FT%T.%NZ"]].concat();
        let (exit, stdout, stderr) = output(&server.endpoint, &line);
        let times: Vec<_> = stdout.lines().map(|line| humantime::parse_rfc3339(line).expect("a time")).collect();
        assert!(exit == 0 && times[0] == start && times[1] >= start, "{name}: {stdout} {stderr}");
    });
}

#[test]
fn the_offset_sets_the_period_and_a_deleted_mark_lets_the_job_run_again() {
    let (server, _client) = Server::serving();
    let today = Today::new();
    let (exit, stdout, stderr) = today.run(&server, "--json --name cron report", "echo $LOCK_PERIOD; exit 4");
    let from = UNIX_EPOCH + Duration::from_secs(today.from_s);
    assert_eq!((exit, humantime::parse_rfc3339(stdout.trim())), (4, Ok(from)), "{stderr}");
    let ran: Value = serde_json::from_str(&stderr).expect("JSON");
    let marks = server.json(&["marks", "rep"]);
    assert!(marks[0]["from_ms"] == today.from_s * 1000 && marks[0]["until_ms"] == (today.from_s + DAY_S) * 1000);
    assert!(ran["skipped"].is_null() && ran["tokens"][0] == marks[0]["token"], "{ran} {marks}");
    assert_eq!((server.json(&["marks", "x"]), &server.json(&["inspect", "report"])["mark"]), (json!([]), &marks[0]));
    assert!(server.text(&["marks"]).contains("Z  cron on "));

    let (exit, stdout, stderr) = today.run(&server, "--json report", "echo ran");
    let skipped: Value = serde_json::from_str(&stderr).expect("JSON");
    assert_eq!((exit, stdout.as_str()), (0, ""), "a failed run counts");
    assert!(skipped["skipped"] == "done" && skipped["mark"] == marks[0], "{skipped}");
    assert_eq!(today.run(&server, "--quiet report", "echo ran"), (0, String::new(), String::new()));

    assert_eq!(server.json(&["delete-mark", "report"]), marks[0]);
    let (exit, _, stderr) = output(&server.endpoint, &["delete-mark", "report"]);
    assert!(exit == 1 && stderr.contains("'report' has no mark"), "{stderr}");
    assert_eq!(today.run(&server, "report", "echo ran"), (0, "ran\n".to_owned(), String::new()));
}

/// Marks a day as a host with a different clock would. The lock is held until the result is dropped.
fn mark_day(client: &LockClient, name: &str, from_s: u64) -> lock_client::LockGuard {
    let guard = block_on(client.acquire(name, Mode::Exclusive)).expect("it is free");
    mark(&guard, from_s);
    guard
}

fn mark(guard: &lock_client::LockGuard, from_s: u64) {
    let period = Period::new(from_s * 1000, (from_s + DAY_S) * 1000).expect("a period");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    assert_eq!(runtime.block_on(guard.set_mark(period, SystemTime::now())).expect("an answer"), None);
}

#[test]
fn a_run_of_the_previous_period_prevents_a_start_only_while_it_is_active() {
    let (server, client) = Server::serving();
    let today = Today::new();
    let earlier = mark_day(&client, "report", today.from_s - DAY_S);
    for words in ["--quiet report", "--quiet --wait 100ms report"] {
        let (exit, stdout, stderr) = today.run(&server, words, "echo ran");
        assert_eq!((exit, stdout.as_str()), (0, ""), "{stderr}");
        assert!(stderr.contains("a run is still active") && stderr.contains(&format!("pid {})", std::process::id())));
    }
    drop(earlier);
    block_on(client.close()).expect("the session ends");
    let job = today.spawn(&server, "report");
    job.wait_until_started();
    let (exit, _, stderr) = today.run(&server, "report", "echo ran");
    assert!(exit == 0 && stderr.contains(&format!("pid {})", job.pid())) && stderr.contains("and is still running it"));
    job.end(0);
}

#[test]
fn a_host_whose_clock_is_behind_does_not_run_after_one_whose_clock_is_ahead() {
    let (server, client) = Server::serving();
    let boundary_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() + 60;
    drop(mark_day(&client, "report", boundary_s));
    block_on(client.close()).expect("the session ends");
    let (exit, stdout, stderr) = Today { from_s: boundary_s - DAY_S }.run(&server, "--quiet report", "echo ran");
    assert!(exit == 0 && stdout.is_empty() && stderr.contains("not for this period"), "{stderr}");
}

#[test]
fn with_retries_a_waiting_host_takes_over_after_a_failure_and_not_after_a_success() {
    let (server, client) = Server::serving();
    let today = Today::new();
    let first = today.spawn(&server, "--retry-failed sync");
    first.wait_until_started();
    let [second, mut third] = [1, 2].map(|place| {
        let job = today.spawn(&server, "--retry-failed --wait 1m sync");
        until("it waits", || block_on(client.inspect("sync")).expect("an answer").waiters.len() == place);
        job
    });
    first.end(1);
    second.wait_until_started();
    assert!(block_on(client.marks("")).expect("an answer").is_empty());
    assert_eq!(today.run(&server, "--retry-failed --quiet sync", "echo ran"), (0, String::new(), String::new()));
    let runner = second.pid();
    second.end(0);
    assert!(third.start().is_none() && third.exit() == Some(0));
    assert_eq!(server.json(&["marks"])[0]["pid"], runner);
}

#[test]
fn a_killed_run_counts_only_without_retries() {
    let (server, _client) = Server::serving();
    let today = Today::new();
    let cases = [("once", ""), ("--retry-failed again", "ran\n")];
    program::in_parallel(&cases, |(words, expected)| {
        let mut job = today.spawn(&server, &format!("--lease 3s {words}"));
        job.wait_until_started();
        program::signal(&job.process.0, Signal::KILL);
        assert_eq!(job.exit(), None);
        let (exit, stdout, stderr) = today.run(&server, &format!("--wait 20s {words}"), "echo ran");
        assert_eq!((exit, stdout.as_str()), (0, expected), "{stderr}");
    });
}

/// A job's latest run, as recorded in the cluster.
pub(crate) fn latest_run(server: &Server, name: &str) -> lock_client::Job {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = runtime.block_on(lock_client::LockClient::builder([&server.endpoint]).connect()).expect("a session");
    runtime.block_on(client.latest_run(name)).expect("an answer").expect("a run")
}

#[test]
fn each_way_a_command_can_end_is_recorded_with_the_right_outcome() {
    let (server, _client) = Server::serving();
    let today = Today::new();
    let failed = |status| RunOutcome::Failed { status: Some(status) };
    for (options, name, script, status, outcome) in [
        ("--max-hold 1h", "good", "true", 0, RunOutcome::Succeeded),
        ("--quiet", "bad", "exit 76", 76, failed(76)),
        ("--retry-failed", "again", "kill $$", 143, failed(143)),
        ("--retry-failed", "again", "true", 0, RunOutcome::Succeeded),
        ("--max-hold 200ms", "slow", "trap 'exit 0' TERM; sleep 600", 76, RunOutcome::Lost),
        ("--max-hold 200ms --grace 50ms", "deaf", "trap '' TERM; sleep 600", 76, RunOutcome::Lost),
    ] {
        let (exit, _, stderr) = today.run(&server, &format!("{options} {name}"), script);
        let job = latest_run(&server, name);
        assert_eq!((exit, job.outcome, job.ended_ms.is_some()), (status, outcome, true), "{name}: {stderr}");
        assert_eq!(stderr.contains("longer than --max-hold"), outcome == RunOutcome::Lost, "{stderr}");
    }
    let script = tempfile::NamedTempFile::new().expect("a file").into_temp_path();
    let script = script.to_str().expect("text");
    today.run(&server, "write", &format!("echo '#!/no/interpreter' > {script}; chmod +x {script}"));
    assert_eq!(output(&server.endpoint, &["run", "--once-per", "1d", "broken", "--", script]).0, 127);
    assert_eq!(latest_run(&server, "broken").outcome, failed(127));
}

#[test]
fn a_success_marks_its_period_although_the_record_of_the_run_was_deleted() {
    let (server, _client) = Server::serving();
    let today = Today::new();
    let job = today.spawn(&server, "--retry-failed sync");
    job.wait_until_started();
    assert_eq!(latest_run(&server, "sync").outcome, RunOutcome::Running);
    server.text(&["delete-mark", "sync"]);
    job.end(0);
    assert!(latest_run(&server, "sync").is_marked);
}

#[test]
fn hosts_without_zone_files_that_start_together_run_a_schedule_once_and_print_nothing() {
    let (server, _client) = Server::serving();
    let zones = tempfile::tempdir().expect("a directory");
    // An empty directory would be ignored.
    std::fs::write(zones.path().join("Other"), "TZif").expect("written");
    let line = ["run", "--quiet", "--schedule", "0\t3 29 feb *", "--time-zone", "asia/tokyo", "leap", "--"];
    let hosts = [(); 6].map(|()| {
        let mut host = lockctl(&server.endpoint, &line);
        host.args(["printenv", "LOCK_PERIOD"]).env("TZDIR", zones.path());
        host.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    let ended = hosts.map(|host| host.wait_with_output().expect("it ends"));
    assert!(ended.iter().all(|host| host.status.success() && host.stderr.is_empty()), "{ended:?}");
    assert_eq!(&ended.map(|host| host.stdout).concat()[4..], b"-02-28T18:00:00Z\n");
    let job = latest_run(&server, "leap");
    assert!(!job.is_overdue(job.run.started_ms));
    let schedule = job.schedule.expect("a schedule");
    assert_eq!([schedule.expression, schedule.time_zone], ["0 3 29 feb *", "Asia/Tokyo"]);
}

#[test]
fn a_quiet_call_fails_for_a_holder_without_a_run_and_for_a_mark_of_another_length() {
    let (server, client) = Server::serving();
    let today = Today::new();
    let _foreign = block_on(client.acquire("held", Mode::Exclusive)).expect("it is free");
    assert_eq!(output(&server.endpoint, &["run", "--once-per", "7d", "weekly", "--", "true"]).0, 0);
    for (name, status, expected) in
        [("held", 75, "no run has been recorded"), ("weekly", 78, "lockctl delete-mark weekly")]
    {
        let (exit, stdout, stderr) = today.run(&server, &format!("--quiet {name}"), "echo ran");
        assert!(exit == status && stdout.is_empty() && stderr.contains(expected), "{stderr}");
    }
    assert!(today.run(&server, "--json weekly", "true").2.contains(r#""period_has_run":false"#));
}

#[test]
fn a_quiet_call_gives_a_faster_host_time_to_begin_its_run() {
    let (server, client) = Server::serving();
    let today = Today::new();
    let faster = block_on(client.acquire("report", Mode::Exclusive)).expect("it is free");
    let line = format!("run --quiet {} report -- false", today.options());
    let mut call = lockctl(&server.endpoint, &line.split(' ').collect::<Vec<_>>());
    let call = call.stderr(Stdio::piped()).spawn().expect("it starts");
    until("it waits", || !block_on(client.inspect("report")).expect("an answer").waiters.is_empty());
    mark(&faster, today.from_s);
    let call = call.wait_with_output().expect("it ends");
    assert!(call.status.success() && call.stderr.is_empty(), "{call:?}");
}
