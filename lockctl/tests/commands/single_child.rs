//! `lockctl run --single-child`: a server gets the forwarded signals, and its worker does not.

use std::fs;
use std::process::Stdio;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::fake::Cluster;
use crate::http::caller::Process;
use crate::program::{Lines, endpoints, exit_of, lockctl, pid_in, runs, signal};

/// Reports SIGHUP and SIGTERM, and waits for its worker.
/// The worker ends after any signal, or when the file `end` exists.
const SERVER: &str = r#"trap 'echo reloaded' HUP; trap 'echo stopping' TERM
sh -c 'echo $$ > worker; until [ -e end ]; do sleep 0.02; done; echo finished' &
while kill -0 $! 2> /dev/null; do wait $!; done; exit 0"#;

struct Served {
    lockctl: Process,
    lines: Lines,
    worker: i32,
    dir: TempDir,
}

fn serve(cluster: &Cluster, options: &[&str], script: &str) -> Served {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = lockctl(&endpoints(cluster), &["run", "--single-child"]);
    command.args(options).args(["l", "--", "sh", "-c", script]).current_dir(&dir).stdout(Stdio::piped());
    let mut lockctl = Process(command.spawn().expect("it starts"));
    let lines = Lines::of(lockctl.0.stdout.take());
    Served { lockctl, lines, worker: pid_in(&dir.path().join("worker")), dir }
}

#[test]
fn p5_a_worker_finishes_its_task_after_a_reload_and_a_stop_of_its_server() {
    let cluster = Cluster::start(1);
    let mut served = serve(&cluster, &[], SERVER);
    for (with, answer) in [(Signal::HUP, "reloaded"), (Signal::TERM, "stopping")] {
        signal(&served.lockctl.0, with);
        assert_eq!(served.lines.next().as_deref(), Some(answer));
    }
    assert_eq!(cluster.control.holders("l"), 1);
    fs::write(served.dir.path().join("end"), "").expect("written");
    assert_eq!((served.lines.next().as_deref(), exit_of(&mut served.lockctl.0)), (Some("finished"), Some(0)));
}

#[test]
fn p5_a_worker_gets_sigterm_when_its_server_has_died_by_it() {
    let cluster = Cluster::start(1);
    let mut served = serve(&cluster, &["--linger", "1h"], "sleep 600 & echo $! > worker; wait");
    signal(&served.lockctl.0, Signal::TERM);
    assert_eq!((exit_of(&mut served.lockctl.0), runs(served.worker)), (Some(143), false));
}

#[test]
fn p1_the_end_of_the_hold_reaches_a_worker_that_a_forwarded_sigterm_has_spared() {
    let cluster = Cluster::start(1);
    let mut served = serve(&cluster, &["--max-hold", "3s", "--lease", "10m", "--grace", "1m"], SERVER);
    signal(&served.lockctl.0, Signal::TERM);
    assert_eq!((exit_of(&mut served.lockctl.0), runs(served.worker)), (Some(76), false));
}
