//! Tests for `lockctl run` with processes that outlive a successful command.

use std::fs;
use std::process::Stdio;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::http::caller::Process;
use crate::program::{Lines, exit_of, in_parallel, is_running, lockctl, output, pid_in, signal, until};
use crate::server::Server;

/// Leaves behind a worker, which completes a copy once the file `end` exists.
const BACKUP: &str = "echo $$ > first; echo data | \
    tee >(echo $BASHPID > worker; until [ -e end ]; do sleep 0.05; done; cat > copy) > /dev/null";

struct Backup {
    lockctl: Process,
    stderr: Lines,
    dir: TempDir,
}

impl Backup {
    /// Runs `script` under the lock `a`, and waits until its worker has started.
    fn start(server: &Server, options: &str, script: &str) -> Backup {
        let dir = tempfile::tempdir().expect("a directory");
        let mut command = lockctl(&server.endpoint, &["run"]);
        command.args(options.split_whitespace()).args(["a", "--", "bash", "-c", script]).current_dir(&dir);
        let mut lockctl = Process(command.stderr(Stdio::piped()).spawn().expect("it starts"));
        let backup = Backup { stderr: Lines::of(lockctl.0.stderr.take()), lockctl, dir };
        backup.pid("worker");
        backup
    }

    fn pid(&self, file: &str) -> i32 {
        pid_in(&self.dir.path().join(file))
    }

    /// Waits for the line that lists the worker.
    fn await_report(&self) {
        let line = self.stderr.next().expect("a line");
        assert!(line.contains("waiting up to 1 h") && line.contains(&self.pid("worker").to_string()), "{line}");
    }

    /// Lets the worker finish, and checks that the run exits with this status and a complete copy.
    fn finish(mut self, status: i32) {
        fs::write(self.dir.path().join("end"), "").expect("written");
        assert_eq!(exit_of(&mut self.lockctl.0), Some(status));
        assert_eq!(fs::read_to_string(self.dir.path().join("copy")).expect("a copy"), "data\n");
    }

    /// Checks that the worker does not survive the run, and returns the exit status.
    fn exit(&mut self) -> Option<i32> {
        let exit = exit_of(&mut self.lockctl.0);
        assert!(!is_running(self.pid("worker")));
        exit
    }
}

/// A script that exits successfully on SIGTERM, while its worker is still running.
fn graceful_script() -> String {
    format!("trap 'exit 0' TERM; {BACKUP}; while :; do sleep 0.05; done")
}

#[test]
#[cfg(not(plumeria_portable))]
fn a_run_that_leaves_nothing_behind_reads_no_files_of_other_processes() {
    let hides_processes = fs::read_to_string("/proc/self/mounts").expect("it is mounted").contains("hidepid=");
    if hides_processes || !fs::exists("/proc/self/io").expect("it is mounted") {
        test_size::skip("this test needs /proc/self/io, and no hidepid");
        return;
    }
    // A search needs at least four reads for each process in its session. A process's counter includes the children
    // that it has reaped. The new session isolates us from other tests' containers, which would trigger a search.
    let script = r#"
cat > job <<'END'
for i in $(seq 200); do sleep 60 & bystanders="$bystanders $!"; done
reads=$(lockctl run $L -- true && exec sed -n 's/^syscr: //p' /proc/self/io)
kill $bystanders; wait
if [ "$reads" -lt 600 ]; then echo few; else echo "$reads"; fi
END
setsid --wait sh job"#;
    crate::shell::check(script, "few");
}

#[test]
fn p7_a_slow_compressor_is_listed_and_finishes_under_the_lock() {
    let (server, _client) = Server::serving();
    let backup = Backup::start(&server, "--once-per 1d", BACKUP);
    backup.await_report();
    assert_eq!(output(&server.endpoint, &["run", "--try", "a", "--", "true"]).0, 75);
    backup.finish(0);
    assert_eq!(server.json(&["marks", "--jobs"])[0]["outcome"], "succeeded");
}

#[test]
fn p7_a_job_whose_worker_is_terminated_fails_and_transfers_no_lock() {
    in_parallel(&["--once-per 1d", "--transfer ticket --within 10m", "--json"], |options| {
        let (server, _client) = Server::serving();
        let mut backup = Backup::start(&server, &format!("--grace 100ms {options}"), &graceful_script());
        signal(&backup.lockctl.0, Signal::TERM);
        assert_eq!(backup.exit(), Some(70), "{options}");
        assert_eq!(output(&server.endpoint, &["run", "--try", "a", "--", "true"]).0, 0, "{options}");

        let last = std::iter::from_fn(|| backup.stderr.next()).last().expect("a line");
        let expected =
            if options == "--json" { r#""exit":70,"lost":false,"left_running":true"# } else { "the run failed" };
        assert!(last.contains(expected), "{last}");
        if options.starts_with("--once-per") {
            assert_eq!(server.json(&["marks", "--jobs"])[0]["outcome"], "failed");
            until("the history has the failure", || server.text(&["history"]).contains("failed"));
        }
    });
}

#[test]
fn p7_a_run_succeeds_if_its_worker_finishes_soon_after_a_graceful_stop() {
    let (server, _client) = Server::serving();
    let backup = Backup::start(&server, "", &graceful_script());
    signal(&backup.lockctl.0, Signal::TERM);
    let first = backup.pid("first");
    until("the script has exited", || !is_running(first));
    backup.finish(0);
}

#[test]
fn p7_sigterm_during_the_wait_lets_the_worker_finish_but_fails_the_run() {
    let (server, _client) = Server::serving();
    let backup = Backup::start(&server, "", &BACKUP.replace("cat >", "sleep 1; cat >"));
    backup.await_report();
    signal(&backup.lockctl.0, Signal::TERM);
    backup.finish(143);
}

#[test]
fn p7_sigterm_to_all_processes_as_from_systemd_fails_the_run() {
    // The worker's exit only overtakes the signal in some runs.
    in_parallel(&[(); 7], |()| {
        let (server, _client) = Server::serving();
        let mut backup = Backup::start(&server, "", "sleep 600 & echo $! > worker");
        backup.await_report();
        let worker = backup.pid("worker").unsigned_abs();
        signal(&backup.lockctl.0, Signal::TERM);
        test_cluster::signal(worker, Signal::TERM);
        assert_eq!(backup.exit(), Some(143));
    });
}

#[test]
fn p7_any_interruption_of_the_wait_fails_the_run() {
    let cases = [("", Some(Signal::TERM), 70), ("", Some(Signal::USR1), 138), ("--max-hold 8s", None, 76)];
    in_parallel(&cases, |(options, with, status)| {
        let (server, _client) = Server::serving();
        let mut backup = Backup::start(&server, &format!("--grace 100ms --once-per 1d {options}"), BACKUP);
        backup.await_report();
        if let Some(with) = with {
            signal(&backup.lockctl.0, with);
        }
        assert_eq!(backup.exit(), Some(status));
        assert_eq!(server.json(&["marks", "--jobs"])[0]["outcome"], if with.is_some() { "failed" } else { "lost" });
    });
}

#[test]
fn p1_a_forced_release_during_the_wait_terminates_the_worker() {
    let (server, _client) = Server::serving();
    let mut backup = Backup::start(&server, "", BACKUP);
    backup.await_report();
    let token = server.json(&["inspect", "a"])["holders"][0]["token"].to_string();
    server.text(&["force-release", "a", "--token", &token]);
    assert_eq!(backup.exit(), Some(76));
}

/// Starts a server that detaches itself, and an idle helper that does not.
const SERVER_AND_HELPER: &str = "setsid -f sh -c 'echo $$ > server; exec sleep 600' > /dev/null 2>&1; \
    sleep 600 & echo $! > worker";

#[test]
fn p1_the_maximum_hold_spares_a_daemon_only_after_the_first_process_has_succeeded() {
    let cases =
        [("", "exit 0", true), ("--linger 1h", "exit 0", true), ("--linger 1h", "exit 1", false), ("", "wait", false)];
    in_parallel(&cases, |(options, ending, survives)| {
        let (server, _client) = Server::serving();
        let script = format!("{SERVER_AND_HELPER}; {ending}");
        let mut backup = Backup::start(&server, &format!("--max-hold 4s {options}"), &script);
        let daemon = backup.pid("server");
        assert_eq!(backup.exit(), Some(76));
        let has_survived = is_running(daemon);
        if has_survived {
            test_cluster::signal(daemon.unsigned_abs(), Signal::KILL);
        }
        assert_eq!(has_survived, survives, "{options} {ending}");
    });
}
