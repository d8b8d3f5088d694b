//! Tests for `lockctl run` and `acquire` while the cluster has no primary.

#[cfg(not(plumeria_portable))]
mod pauses;
#[cfg(not(plumeria_portable))]
mod wrappers;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use lock_client::blocking::block_on;
use lock_client::{Mode, RunOutcome};
use rustix::process::Signal;
use tempfile::TempDir;
use test_cluster::signal;

use crate::http::caller::Process;
use crate::nesting::words;
use crate::once::latest_run;
use crate::program::{Lines, NO_SERVER, exit_of, in_parallel, is_running, lockctl, output, until};
use crate::server::Server;

/// Appends its token to a file until the file `end` exists. It survives the signals sent to an orphaned process group.
const WORK: &str = r#"trap '' HUP; trap 'echo terminated; exit 9' TERM
echo $$; until [ -e end ]; do echo "$LOCK_TOKEN" >> work; sleep 0.02; done"#;
const PAUSING: &str = "--lease 3s --outage-grace 1m";
/// A job whose period does not end during a test.
const JOB: &str = "--once-per 366d job";
const NO_ANSWER: &str = "the cluster is not responding";

/// A `lockctl run` in its own directory.
struct Run {
    process: Process,
    stdout: Lines,
    stderr: Lines,
    dir: TempDir,
}

impl Run {
    /// `line` contains the words between `run` and the work.
    fn spawn(server: &Server, line: &str) -> Run {
        Run::spawn_with(server, line, |_, _| {})
    }

    fn spawn_with(server: &Server, line: &str, prepare: impl FnOnce(&mut Command, &TempDir)) -> Run {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("other-group.sh"), r#"timeout 1m "$@"; exit"#).expect("written");
        let mut command = lockctl(&server.endpoint, &words(&format!("run {line}")));
        command.args(["sh", "-c", WORK]).current_dir(&dir).stdout(Stdio::piped()).stderr(Stdio::piped());
        prepare(&mut command, &dir);
        let mut process = Process(command.spawn().expect("it starts"));
        let stdout = Lines::of(process.0.stdout.take());
        let stderr = Lines::of(process.0.stderr.take());
        Run { process, stdout, stderr, dir }
    }

    /// Waits until the work has started, and returns its process id.
    fn wait_until_started(&self) -> i32 {
        let pid = self.stdout.next().unwrap_or_else(|| panic!("no start: {:?}", self.stderr.next()));
        until("it works", || !self.work().is_empty());
        pid.parse().expect("a process id")
    }

    /// Waits for a line that contains this text on standard error.
    fn wait_for_stderr(&self, text: &str) {
        let mut said = Vec::new();
        while !said.last().is_some_and(|line: &String| line.contains(text)) {
            said.push(self.stderr.next().unwrap_or_else(|| panic!("no line has {text:?}: {said:?}")));
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn work(&self) -> String {
        fs::read_to_string(self.file("work")).unwrap_or_default()
    }

    fn end_work(&self) {
        fs::write(self.file("end"), "").expect("written");
    }

    fn signal(&self, with: Signal) {
        signal(self.process.0.id(), with);
    }

    fn exit(&mut self) -> Option<i32> {
        exit_of(&mut self.process.0)
    }
}

fn resume(server: &Server) {
    signal(server.cluster.pid(1), Signal::CONT);
}

fn serving() -> Server {
    Server::serving().0
}

fn is_free(server: &Server, name: &str) -> bool {
    output(&server.endpoint, &["run", "--try", name, "--", "true"]).0 == 0
}

#[test]
fn c6_a_call_that_begins_in_an_outage_waits_as_long_as_its_user_allows() {
    let mut server = serving();
    let ticket = server.cluster.dir.path().join("ticket").display().to_string();
    server.text(&words(&format!("run --transfer {ticket} --within 10m parked -- true")));
    server.kill(0);
    let patient = [
        format!("--wait 30m {JOB} --"),
        "--outage-grace 1m --once-per 366d other --".to_owned(),
        "--outage-grace 1m --try --all a b --".to_owned(),
        "--outage-grace 1m --limit 2 a --".to_owned(),
        format!("--claim {ticket} parked --"),
    ];
    let mut patient = patient.map(|line| Run::spawn(&server, &line));
    let impatient = [
        "c --",
        "--connect-timeout 1s --wait 30m c --",
        "--wait 1s --outage-grace 1m c --",
        "--outage-grace 1h --once-per 2s c --",
    ];
    for mut run in impatient.map(|line| Run::spawn(&server, line)) {
        assert_eq!(run.exit(), Some(69));
    }
    for run in &patient {
        run.wait_for_stderr(&format!("{NO_ANSWER}: {}", server.endpoint));
    }
    server.restart(0);
    for run in &mut patient {
        run.wait_until_started();
        run.end_work();
        assert_eq!(run.exit(), Some(0));
    }
}

#[test]
fn c6_a_missing_certificate_fails_a_call_that_would_wait_out_an_outage() {
    let cluster = crate::tls::start_with_rules("", None);
    let (exit, _, stderr) = output(&cluster.endpoints[0].to_string(), &words("run --wait 1m a -- true"));
    assert!(exit == 69 && stderr.contains("set LOCK_TLS_CERT") && !stderr.contains(NO_ANSWER), "{stderr}");
}

#[test]
fn the_flag_overrides_the_outage_grace_period_in_the_config_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("lockctl.toml");
    fs::write(&file, "outage-grace = '1m'").expect("written");
    in_parallel(
        &[("run a -- true", NO_ANSWER), ("run --outage-grace 0 a -- true", "could not connect")],
        |(line, said)| {
            let mut run = lockctl(NO_SERVER, &words(line));
            let mut run = Process(run.env("LOCK_CONFIG", &file).stderr(Stdio::piped()).spawn().expect("it starts"));
            let first = Lines::of(run.0.stderr.take()).next().expect("a line");
            assert!(first.contains(said), "{line}: {first}");
        },
    );
}

#[test]
fn a_success_in_an_outage_is_reported_and_its_lock_released_when_the_cluster_is_back() {
    let mut server = serving();
    let lines = [
        format!("--lease 5m --retry-failed {JOB} --"),
        "--lease 5m long --".to_owned(),
        format!("{PAUSING} --retry-failed --once-per 366d short --"),
        format!("{PAUSING} --transfer ticket --within 10m parked --"),
        format!("{PAUSING} plain --"),
    ];
    let mut all = lines.map(|line| Run::spawn(&server, &line));
    let mut interrupted = Run::spawn(&server, "--lease 5m --retry-failed --once-per 366d interrupted --");
    let acquire = format!("--pid {} acquired", std::process::id());
    server.text(&words(&format!("acquire --lease 5m {acquire}")));
    for run in all.iter().chain([&interrupted]) {
        _ = run.wait_until_started();
    }
    server.kill(0);
    for run in all.iter().chain([&interrupted]) {
        run.end_work();
    }
    server.text(&words(&format!("release {acquire}")));
    for run in all.iter().chain([&interrupted]) {
        run.wait_for_stderr(NO_ANSWER);
    }
    interrupted.signal(Signal::TERM);
    interrupted.wait_for_stderr("the job may run again");
    // It takes another 2.5 s, so the outage outlasts the timeout of each single request.
    assert_eq!(interrupted.exit(), Some(69));
    sleep(Duration::from_millis(500));
    server.restart(0);
    assert_eq!(all.each_mut().map(Run::exit), [Some(0); 5]);
    assert_eq!(["job", "short"].map(|name| latest_run(&server, name).outcome), [RunOutcome::Succeeded; 2]);
    assert_eq!(["job", "long", "plain", "parked"].map(|name| is_free(&server, name)), [true, true, true, false]);
    server.text(&["run", "--claim", &all[3].file("ticket").display().to_string(), "parked", "--", "true"]);
    until("the background process releases its lock", || is_free(&server, "acquired"));
}

#[test]
fn one_sigterm_ends_each_wait_for_the_cluster() {
    let server = serving();
    let lines = [JOB, "plain", "--transfer ticket --within 10m parked"];
    let mut all = lines.map(|line| Run::spawn(&server, &format!("--lease 5m --outage-grace 1h {line} --")));
    let mut in_transfer = Run::spawn(&server, "--lease 5m --transfer ticket --within 10m moving --");
    server.text(&words(&format!("acquire --lease 5m --pid {} acquired", std::process::id())));
    let holder = server.json(&["inspect", "acquired"])["holders"][0]["pid"].as_u64().expect("a holder");
    for run in &all {
        _ = run.wait_until_started();
    }
    let work = in_transfer.wait_until_started();
    signal(server.cluster.pid(1), Signal::STOP);
    let mut waiting = Run::spawn(&server, "--outage-grace 1h waiting --");
    in_transfer.end_work();
    until("the command has ended", || !is_running(work));
    waiting.wait_for_stderr(NO_ANSWER);
    for run in all.iter().chain([&in_transfer, &waiting]) {
        run.signal(Signal::TERM);
    }
    signal(holder.try_into().expect("a process id"), Signal::TERM);
    assert_eq!((all.each_mut().map(Run::exit), waiting.exit()), ([Some(9); 3], Some(143)));
    assert!(in_transfer.exit() == Some(69) && in_transfer.file("ticket").exists());
    until("the background process has ended", || !is_running(holder.try_into().expect("a process id")));
}

#[test]
fn a_job_whose_session_opens_late_starts_under_a_fresh_lease() {
    let server = serving();
    signal(server.cluster.pid(1), Signal::STOP);
    let mut run = Run::spawn(&server, &format!("--connect-timeout 1m --lease 5s {JOB} --"));
    // The lease counts from the first attempt, so SIGTERM would be due immediately.
    sleep(Duration::from_millis(3800));
    resume(&server);
    run.wait_until_started();
    run.end_work();
    assert_eq!(run.exit(), Some(0));
}

#[test]
fn a_grant_that_arrives_before_the_renewal_starts_no_command() {
    let (server, client) = Server::serving();
    let guard = block_on(client.acquire("a", Mode::Exclusive)).expect("it is free");
    let mut run = Run::spawn(&server, "--lease 8s --grace 3700ms a --");
    until("it waits", || block_on(client.inspect("a")).expect("an answer").waiters.len() == 1);
    // It finds the grant in its socket when SIGTERM would be due, and gets no renewal for a while.
    run.signal(Signal::STOP);
    drop(guard);
    sleep(Duration::from_millis(3300));
    signal(server.cluster.pid(1), Signal::STOP);
    run.signal(Signal::CONT);
    sleep(Duration::from_millis(300));
    resume(&server);
    run.wait_until_started();
    run.end_work();
    assert_eq!(run.exit(), Some(0));
}

/// Moves the wall clock 2 s ahead while the file `step` exists.
const CLOCK: &str = r#"
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && access("step", F_OK) == 0) time->tv_sec += 2;
    return result;
}"#;

#[test]
fn l9_a_wall_clock_jump_does_not_affect_the_command() {
    let server = serving();
    let mut run = Run::spawn_with(&server, "--lease 10s a --", |command, dir| {
        fs::write(dir.path().join("clock.c"), CLOCK).expect("written");
        let built = Command::new("cc").args(words("-shared -fPIC -o clock.so clock.c")).current_dir(dir).status();
        assert!(built.expect("Rust needs cc, too").success());
        command.env("LD_PRELOAD", dir.path().join("clock.so"));
    });
    run.wait_until_started();
    fs::write(run.file("step"), "").expect("written");
    // `lockctl` checks the clocks at least once a second.
    sleep(Duration::from_millis(1500));
    run.end_work();
    assert_eq!((run.exit(), run.stderr.next()), (Some(0), None));
}

#[test]
fn a_job_that_exceeds_its_maximum_hold_time_early_in_an_outage_skips_the_grace_period() {
    let server = serving();
    let mut run = Run::spawn(&server, &format!("--lease 6s --outage-grace 1h --max-hold 2s {JOB} --"));
    run.wait_until_started();
    signal(server.cluster.pid(1), Signal::STOP);
    assert_eq!(run.exit(), Some(76));
}

#[test]
fn an_outage_that_terminates_a_command_is_reported_with_remedies() {
    let server = serving();
    let mut both = ["--lease 3s a --", "--lease 3s --outage-grace 1s b --"].map(|line| Run::spawn(&server, line));
    let work = both.each_ref().map(Run::wait_until_started);
    signal(server.cluster.pid(1), Signal::STOP);
    for run in &both {
        run.wait_for_stderr("raise --outage-grace or --lease");
    }
    assert_eq!((both.each_mut().map(Run::exit), work.map(is_running)), ([Some(76); 2], [false; 2]));
}
