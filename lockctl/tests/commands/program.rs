//! Helpers for starting `lockctl` as a test's child, and for inspecting processes.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use lock_client::blocking::block_on;
use lock_client::{LockClient, LockGuard, Mode};
use rustix::process::{Pid, Signal, kill_process};

use crate::fake::Cluster;

/// Timeout for everything that a test waits for, long enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// An address on which no server listens.
pub(crate) const NO_SERVER: &str = "127.0.0.1:1";

pub(crate) fn lockctl(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lockctl"));
    command.env("LOCK_CONFIG", "/dev/null");
    command.env("LOCK_ENDPOINTS", endpoints).env_remove("RUST_LOG").args(arguments).stdin(Stdio::null());
    command
}

pub(crate) fn output(endpoints: &str, arguments: &[&str]) -> (i32, String, String) {
    let Output { status, stdout, stderr } = lockctl(endpoints, arguments).output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (status.code().expect("no signal"), text(stdout), text(stderr))
}

/// The exit status of an invocation whose standard output is a pipe without a reader.
pub(crate) fn exit_with_closed_pipe(endpoints: &str, arguments: &[&str]) -> Option<i32> {
    let (reader, closed) = std::io::pipe().expect("a pipe");
    drop(reader);
    lockctl(endpoints, arguments).stdout(closed).output().expect("it runs").status.code()
}

pub(crate) fn endpoints(cluster: &Cluster) -> String {
    cluster.addresses().join(",")
}

/// Another client that holds `name`.
pub(crate) fn held_elsewhere(cluster: &Cluster, name: &str) -> (LockClient, LockGuard) {
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(60));
    let client = block_on(builder.connect()).expect("a session");
    let guard = block_on(client.acquire(name, Mode::Exclusive)).expect("the lock");
    (client, guard)
}

pub(crate) fn until(what: &str, holds: impl FnMut() -> bool) {
    test_cluster::wait::block_until(TIMEOUT, what, holds);
}

/// Runs cases that spend most of their time waiting, several at a time.
pub(crate) fn in_parallel<T: Copy + Send>(cases: &[T], check: impl Fn(T) + Sync) {
    let check = &check;
    for cases in cases.chunks(7) {
        std::thread::scope(|scope| {
            for &case in cases {
                scope.spawn(move || check(case));
            }
        });
    }
}

/// The lines that a child writes.
pub(crate) struct Lines(Receiver<String>);

impl Lines {
    pub(crate) fn of(output: Option<impl Read + Send + 'static>) -> Self {
        let (sender, lines) = channel();
        let output = BufReader::new(output.expect("it is piped"));
        // The thread exits at the end of the output, or when the receiver is dropped.
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Lines(lines)
    }

    /// The next line, or `None` at the end.
    pub(crate) fn next(&self) -> Option<String> {
        match self.0.recv_timeout(TIMEOUT) {
            Ok(line) => Some(line),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => panic!("no further line"),
        }
    }
}

pub(crate) fn pid_in(file: &Path) -> i32 {
    let mut pid = None;
    until("the command writes a process number", || {
        pid =
            fs::read_to_string(file).ok().filter(|text| text.ends_with('\n')).and_then(|text| text.trim().parse().ok());
        pid.is_some()
    });
    pid.expect("just written")
}

pub(crate) fn is_running(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

/// A child's exit status. A child that runs for too long is killed, and has none.
pub(crate) fn exit_of(child: &mut Child) -> Option<i32> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(status) = child.try_wait().expect("a child") {
            return status.code();
        }
        if Instant::now() >= deadline {
            child.kill().expect("a child");
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("it lives");
}

/// Processes that have their working directory or an open file in `directory`.
pub(crate) fn processes_using(directory: &Path) -> Vec<i32> {
    let uses = |process: &Path| {
        let files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten().map(|entry| entry.path());
        let links = files.chain([process.join("cwd")]).filter_map(|link| fs::read_link(link).ok());
        links.into_iter().any(|target| target.starts_with(directory))
    };
    let processes = fs::read_dir("/proc").expect("it is mounted").flatten().map(|entry| entry.path());
    let users = processes.filter(|process| uses(process));
    users.filter_map(|process| process.file_name()?.to_str()?.parse().ok()).collect()
}
