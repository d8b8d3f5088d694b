//! Tests for how `lockctl run --outage-grace` pauses its command.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use lock_client::blocking::block_on;
use lock_client::{Mode, RunOutcome};
use rustix::process::Signal;
use test_cluster::signal;

use super::{JOB, PAUSING, Run, is_free, resume, serving};
use crate::nesting::words;
use crate::once::latest_run;
use crate::program::{in_parallel, is_running, until};
use crate::server::Server;

/// Runs the work in its own process group.
const IN_OTHER_GROUP: &str = "sh other-group.sh";
pub(super) const PAUSED: &str = "so the command is paused";
pub(super) const RESUMED: &str = "resumed the command";

impl Run {
    /// Pauses the only member, waits until the work is paused, and returns what the work has written.
    pub(super) fn pause(&self, server: &Server, work: i32) -> String {
        signal(server.cluster.pid(1), Signal::STOP);
        self.wait_for_stderr(PAUSED);
        until("the work is stopped", || is_stopped(work));
        self.work()
    }
}

pub(super) fn status(pid: i32) -> Vec<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(')').next().unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

/// A shell whose child was stopped before its `exec` waits for it in the kernel, with a pending SIGSTOP.
pub(super) fn is_stopped(pid: i32) -> bool {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let pending = text.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("ShdPnd:")?.trim(), 16).ok());
    let has_stop = pending.is_some_and(|mask| mask & (1 << (Signal::STOP.as_raw() - 1)) != 0);
    text.contains("State:\tT") || text.contains("State:\tD") && has_stop
}

/// The processes whose command line contains this text.
pub(super) fn processes_with(text: &str) -> impl Iterator<Item = i32> {
    let processes = fs::read_dir("/proc").expect("it is mounted").flatten();
    let processes = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    processes
        .filter(move |pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(text)))
}

/// Whether this process's group contains a watchdog's anchor.
fn is_anchored(pid: i32) -> bool {
    processes_with("--anchor").any(|other| status(other).get(2) == status(pid).get(2))
}

#[test]
fn c14_commands_survive_the_loss_of_the_majority_with_their_tokens() {
    let mut server = Server::start_members(3);
    drop(server.connect());
    let lines = [format!("{JOB} --"), format!("--all a b -- {IN_OTHER_GROUP}"), "--limit 2 a --".to_owned()];
    let mut all = lines.map(|line| Run::spawn(&server, &format!("--lease 5s --outage-grace 1m {line}")));
    let work = all.each_ref().map(Run::wait_until_started);
    for member in 0..2 {
        server.kill(member);
    }
    for run in &all {
        run.wait_for_stderr(PAUSED);
    }
    until("all are stopped", || work.into_iter().all(is_stopped));
    let before = all.each_ref().map(Run::work);
    // This outlasts the rest of the lease.
    sleep(Duration::from_secs(1));
    assert_eq!(all.each_ref().map(Run::work), before);
    for member in 0..2 {
        server.restart(member);
    }
    for (run, before) in all.iter_mut().zip(before) {
        run.wait_for_stderr(RESUMED);
        until("it works again", || run.work() != before);
        run.end_work();
        assert_eq!((run.exit(), run.stdout.next()), (Some(0), None));
    }
    let job = &server.json(&["marks"])[0];
    assert_eq!(job["token"].to_string(), all[0].work().lines().last().expect("a token"), "{job}");
    assert!(server.text(&["marks"]).contains("succeeded"));
}

#[test]
fn l22_a_paused_command_never_runs_again_after_a_loss() {
    in_parallel(&["forced", "expired", "grace", "max-hold", "lockctl killed"], |cause| {
        let (server, rival) = Server::serving();
        let options = match cause {
            "grace" => "--lease 3s --outage-grace 3s",
            "max-hold" => "--lease 3s --outage-grace 1m --max-hold 7s",
            _ => PAUSING,
        };
        let mut run = Run::spawn(&server, &format!("{options} a -- {IN_OTHER_GROUP}"));
        let work = run.wait_until_started();
        let before = run.pause(&server, work);
        match cause {
            "forced" | "expired" => {
                // To the cluster, a stopped `lockctl` looks like one that is cut off.
                run.signal(Signal::STOP);
                resume(&server);
                if cause == "forced" {
                    let token = before.lines().next().expect("a token");
                    server.text(&["force-release", "a", "--now", "--token", token]);
                }
                drop(block_on(rival.acquire("a", Mode::Exclusive)).expect("the lock"));
                run.signal(Signal::CONT);
            }
            "lockctl killed" => {
                until("the watchdog is prepared", || is_anchored(work));
                // A second writer on its pipe delays the watchdog, as a loaded machine would.
                let parent = run.process.0.id().to_string();
                let watchdog = processes_with("__watchdog").find(|pid| status(*pid).get(1) == Some(&parent));
                let pipe = format!("/proc/{}/fd/0", watchdog.expect("a watchdog"));
                let _pipe = fs::File::options().write(true).open(pipe).expect("its pipe");
                run.signal(Signal::KILL);
                run.exit();
                sleep(Duration::from_millis(200));
                assert!(is_stopped(work));
            }
            _ => {}
        }
        until("the work is dead", || !is_running(work));
        // The exit does not wait for the cluster.
        let exit = (cause != "lockctl killed").then_some(76);
        assert_eq!((run.exit(), run.work(), run.stdout.next()), (exit, before, None), "{cause}");
        resume(&server);
    });
}

#[test]
fn a_lock_from_acquire_is_still_held_when_a_paused_script_resumes() {
    let server = serving();
    let acquire = format!("--pid {} inner", std::process::id());
    server.text(&words(&format!("acquire --lease 3s {acquire}")));
    let run = Run::spawn(&server, &format!("{PAUSING} outer --"));
    run.pause(&server, run.wait_until_started());
    // Both leases expire during this time.
    sleep(Duration::from_secs(3));
    resume(&server);
    run.wait_for_stderr(RESUMED);
    assert!(!is_free(&server, "inner"));
    server.text(&words(&format!("release {acquire}")));
}

#[test]
fn signals_are_deferred_until_a_pause_ends() {
    let server = serving();
    let mut run = Run::spawn(&server, &format!("{PAUSING} {JOB} --"));
    let work = run.wait_until_started();
    let before = run.pause(&server, work);
    for with in [Signal::CONT, Signal::TERM] {
        run.signal(with);
    }
    run.wait_for_stderr("will receive the signal when it resumes");
    run.signal(Signal::TSTP);
    run.wait_for_stderr("cannot be suspended");
    assert!(is_stopped(work) && run.work() == before);
    resume(&server);
    assert_eq!((run.exit(), run.stdout.next().as_deref()), (Some(9), Some("terminated")));
    assert_eq!(latest_run(&server, "job").outcome, RunOutcome::Failed { status: Some(9) });
    assert!(is_free(&server, "job"));
}

#[test]
fn l22_a_command_resumed_by_another_process_is_paused_again() {
    let server = serving();
    let run = Run::spawn(&server, &format!("{PAUSING} a -- {IN_OTHER_GROUP}"));
    let work = run.wait_until_started();
    run.pause(&server, work);
    signal(work.unsigned_abs(), Signal::CONT);
    until("it is stopped again", || is_stopped(work));
}

#[test]
fn l22_a_pause_reaches_processes_that_start_during_it() {
    let server = serving();
    let run = Run::spawn_with(&server, &format!("{PAUSING} a -- sh forks.sh"), |_, dir| {
        // Each of these processes has its own group.
        let forks = r#"while :; do timeout 9 sh -c 'sleep 0.1; echo forked >> work' & sleep 0.05; done & "$@""#;
        fs::write(dir.path().join("forks.sh"), forks).expect("written");
    });
    let work = run.wait_until_started();
    until("a forked process has written", || run.work().contains("forked"));
    let before = run.pause(&server, work);
    sleep(Duration::from_millis(400));
    assert_eq!(run.work(), before);
}

#[test]
fn l22_only_a_nested_run_resumes_its_own_command() {
    let inner = ["--lease 1m b --", "--lease 3s --outage-grace 1m b -- env -i", "--lease 4s b --"];
    in_parallel(&inner, |inner| {
        let server = serving();
        let other = serving();
        let line = format!("{PAUSING} a -- lockctl run --endpoints {} {inner}", other.endpoint);
        let mut run = Run::spawn(&server, &line);
        let work = run.wait_until_started();
        // The inner lock must not expire, so its cluster has an outage, too.
        let has_grace = inner.contains("--outage-grace");
        if has_grace {
            signal(other.cluster.pid(1), Signal::STOP);
        }
        run.pause(&server, work);
        if has_grace {
            // The first line about a pause may come from the inner run.
            until("the inner lockctl is stopped", || is_stopped(status(work)[1].parse().expect("its parent")));
            sleep(Duration::from_secs(1));
        }
        let before = run.work();
        let is_lost = inner.contains("--lease 4s");
        if is_lost {
            until("the inner lock has expired", || is_free(&other, "b"));
        }
        resume(&server);
        run.wait_for_stderr(RESUMED);
        if is_lost {
            return assert_eq!((run.exit(), run.work()), (Some(76), before));
        }
        if has_grace {
            assert!(is_stopped(work) && run.work() == before);
            resume(&other);
        }
        until("it works again", || run.work() != before);
        run.end_work();
        assert_eq!(run.exit(), Some(0), "{inner}");
    });
}
