//! `lockctl run --once-per`, and its marks.

use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_client::{Mode, Period, blocking};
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

    /// Exit status, output and errors of a call with these further words before `--`.
    fn run(&self, server: &Server, words: &str, script: &str) -> (i32, String, String) {
        let line = format!("run --connect-timeout 20s {} {words} -- sh -c", self.options());
        output(&server.endpoint, &line.split(' ').chain([script]).collect::<Vec<_>>())
    }

    fn spawn(&self, server: &Server, words: &str) -> Job {
        Job::spawn(server, &format!("{} {words}", self.options()))
    }
}

#[test]
fn one_of_many_hosts_runs_a_short_job_also_across_a_fail_over_and_a_restart() {
    let (mut server, today) = (Server::start_members(3), Today::new());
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
    (0..3).filter(|member| *member != primary).for_each(|member| server.kill(member));
    (0..3).for_each(|member| server.restart(member));
    is_skipped(&server);
}

#[test]
fn the_offset_sets_the_period_and_a_deleted_mark_lets_the_job_run_again() {
    let ((server, _client), today) = (Server::serving(), Today::new());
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

/// Marks a day as a host with another clock would. The lock is held until the result is dropped.
fn mark_day(client: &blocking::LockClient, name: &str, from_s: u64) -> lock_client::LockGuard {
    let guard = client.acquire(name, Mode::Exclusive).expect("it is free");
    let period = Period::new(from_s * 1000, (from_s + DAY_S) * 1000).expect("a period");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    assert_eq!(runtime.block_on(guard.set_mark(period, SystemTime::now())).expect("an answer"), None);
    guard
}

#[test]
fn a_run_of_the_previous_period_prevents_a_start_only_while_it_is_active() {
    let ((server, client), today) = (Server::serving(), Today::new());
    let earlier = mark_day(&client, "report", today.from_s - DAY_S);
    for words in ["report", "--wait 100ms report"] {
        let (exit, stdout, stderr) = today.run(&server, words, "echo ran");
        assert_eq!((exit, stdout.as_str()), (0, ""), "{stderr}");
        assert!(stderr.contains("a run is still active") && stderr.contains(&format!("pid {})", std::process::id())));
    }
    drop(earlier);
    client.close().expect("the session ends");
    let job = today.spawn(&server, "report");
    job.started();
    let (exit, _, stderr) = today.run(&server, "report", "echo ran");
    assert!(exit == 0 && stderr.contains(&format!("pid {})", job.pid())) && stderr.contains("and still runs it"));
    job.end(0);
}

#[test]
fn a_host_whose_clock_is_behind_does_not_run_after_one_whose_clock_is_ahead() {
    let (server, client) = Server::serving();
    let boundary_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() + 60;
    drop(mark_day(&client, "report", boundary_s));
    client.close().expect("the session ends");
    let (exit, stdout, stderr) = Today { from_s: boundary_s - DAY_S }.run(&server, "report", "echo ran");
    assert!(exit == 0 && stdout.is_empty() && stderr.contains("started it at"), "{stderr}");
}

#[test]
fn with_retries_a_waiting_host_takes_over_after_a_failure_and_not_after_a_success() {
    let ((server, client), today) = (Server::serving(), Today::new());
    let first = today.spawn(&server, "--retry-failed sync");
    first.started();
    let [second, mut third] = [1, 2].map(|place| {
        let job = today.spawn(&server, "--retry-failed --wait 1m sync");
        until("it waits", || client.inspect("sync").expect("an answer").waiters.len() == place);
        job
    });
    first.end(1);
    second.started();
    assert_eq!(server.json(&["marks"]), json!([]));
    let runner = second.pid();
    second.end(0);
    assert!(third.start().is_none() && third.exit() == Some(0));
    assert_eq!(server.json(&["marks"])[0]["pid"], runner);
}

#[test]
fn a_killed_run_counts_only_without_retries() {
    let ((server, _client), today) = (Server::serving(), Today::new());
    let cases = [("once", ""), ("--retry-failed again", "ran\n")];
    program::in_parallel(&cases, |(words, expected)| {
        let mut job = today.spawn(&server, &format!("--lease 3s {words}"));
        job.started();
        program::signal(&job.process.0, Signal::KILL);
        assert_eq!(job.exit(), None);
        let (exit, stdout, stderr) = today.run(&server, &format!("--wait 20s {words}"), "echo ran");
        assert_eq!((exit, stdout.as_str()), (0, expected), "{stderr}");
    });
}
