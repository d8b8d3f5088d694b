//! Tests for which processes receive the signals that `lockctl run` forwards.

use std::fs;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::fake::Cluster;
use crate::http::caller::Process;
use crate::program::{Lines, endpoints, exit_of, is_running, pid_in, signal, until};
use crate::run::in_terminal;

/// Reports SIGHUP and SIGTERM, and waits for its worker. The worker exits on any signal, or when the file `end` exists.
const SERVER: &str = r#"trap 'echo reloaded' HUP; trap 'echo stopping' TERM
sh -c 'echo $$ > worker; until [ -e end ]; do sleep 0.02; done; echo finished' &
while kill -0 $! 2> /dev/null; do wait $!; done; exit 0"#;

struct RunningServer {
    lockctl: Process,
    lines: Lines,
    worker: i32,
    dir: TempDir,
}

fn serve(cluster: &Cluster, options: &[&str], script: &str) -> RunningServer {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("env");
    // The test runner may be ignoring signals.
    command.args(["--default-signal", env!("CARGO_BIN_EXE_lockctl"), "run"]).stdin(Stdio::null());
    command.env("LOCK_CONFIG", "/dev/null").env("LOCK_ENDPOINTS", endpoints(cluster));
    command.args(options).args(["l", "--", "sh", "-c", script]).current_dir(&dir).stdout(Stdio::piped());
    let mut lockctl = Process(command.spawn().expect("it starts"));
    let lines = Lines::of(lockctl.0.stdout.take());
    RunningServer { lockctl, lines, worker: pid_in(&dir.path().join("worker")), dir }
}

#[test]
fn p5_a_worker_finishes_its_task_after_its_server_is_reloaded_and_stopped() {
    let nested = ["outer", "--", env!("CARGO_BIN_EXE_lockctl"), "run"];
    for options in [&[][..], &["--single-child"], &nested] {
        let cluster = Cluster::start(1);
        let mut served = serve(&cluster, options, SERVER);
        for (with, answer) in [(Signal::HUP, "reloaded"), (Signal::TERM, "stopping")] {
            signal(&served.lockctl.0, with);
            assert_eq!(served.lines.next().as_deref(), Some(answer));
        }
        assert_eq!(cluster.control.holders("l"), 1);
        fs::write(served.dir.path().join("end"), "").expect("written");
        assert_eq!((served.lines.next().as_deref(), exit_of(&mut served.lockctl.0)), (Some("finished"), Some(0)));
    }
}

#[test]
fn p5_a_signal_for_the_group_interrupts_the_step_that_a_trap_waits_for() {
    let script = "trap 'exit 3' INT QUIT TERM; ulimit -c 0; sh -c 'echo $$ > worker; exec sleep 600'; exit 4";
    for (options, with) in [(&[][..], Signal::INT), (&[], Signal::QUIT), (&["--signal-group"], Signal::TERM)] {
        let cluster = Cluster::start(1);
        let mut served = serve(&cluster, options, script);
        signal(&served.lockctl.0, with);
        assert_eq!((exit_of(&mut served.lockctl.0), is_running(served.worker)), (Some(3), false), "{with:?}");
    }
}

#[test]
fn p5_single_child_keeps_sigint_from_a_worker() {
    let cluster = Cluster::start(1);
    let server = SERVER.replace(" HUP;", " INT;").replace("\nsh -c", "\nenv --default-signal sh -c");
    let mut served = serve(&cluster, &["--single-child"], &server);
    signal(&served.lockctl.0, Signal::INT);
    assert_eq!(served.lines.next().as_deref(), Some("reloaded"));
    fs::write(served.dir.path().join("end"), "").expect("written");
    assert_eq!((served.lines.next().as_deref(), exit_of(&mut served.lockctl.0)), (Some("finished"), Some(0)));
}

#[test]
fn p5_a_hangup_reaches_the_group_whether_the_kernel_or_a_shell_sends_it() {
    let run = format!("{} run l -- sh job > log 2>&1", env!("CARGO_BIN_EXE_lockctl"));
    for job in [run.clone(), format!("bash --norc -ic '{run} & wait'")] {
        let cluster = Cluster::start(1);
        let dir = tempfile::tempdir().expect("a directory");
        let script = "trap 'exit 3' HUP; sh -c 'echo $$ > worker; exec sleep 60'; exit 4";
        fs::write(dir.path().join("job"), script).expect("written");
        let (mut terminal, _keyboard) = in_terminal(&cluster, dir.path(), &format!("exec env --default-signal {job}"));
        let worker = pid_in(&dir.path().join("worker"));
        terminal.kill().and_then(|()| terminal.wait()).expect("a child");
        until(&job, || !is_running(worker) && cluster.control.holders("l") == 0);
    }
}

#[test]
fn p5_a_worker_gets_sigterm_after_sigterm_has_killed_its_server() {
    let cluster = Cluster::start(1);
    let mut served = serve(&cluster, &["--linger", "1h"], "sleep 600 & echo $! > worker; wait");
    signal(&served.lockctl.0, Signal::TERM);
    assert_eq!((exit_of(&mut served.lockctl.0), is_running(served.worker)), (Some(143), false));
}

#[test]
fn p5_a_subshell_starts_no_further_step_after_sigterm_has_killed_its_script() {
    let cluster = Cluster::start(1);
    // The order of the signals only matters in some runs. With `-m`, the subshell has its own process group.
    for flags in ["-c", "-mc"].repeat(40) {
        let script = format!("exec bash {flags} '(echo $BASHPID > worker; sleep 100; echo next); echo'");
        let mut served = serve(&cluster, &[], &script);
        signal(&served.lockctl.0, Signal::TERM);
        assert_eq!((exit_of(&mut served.lockctl.0), served.lines.next()), (Some(143), None));
    }
}

#[test]
fn p1_the_maximum_hold_time_terminates_a_worker_that_a_forwarded_sigterm_spared() {
    let cluster = Cluster::start(1);
    let mut served = serve(&cluster, &["--max-hold", "3s", "--lease", "10m", "--grace", "1m"], SERVER);
    signal(&served.lockctl.0, Signal::TERM);
    assert_eq!((exit_of(&mut served.lockctl.0), is_running(served.worker)), (Some(76), false));
}
