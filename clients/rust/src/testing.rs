//! A throwaway cluster for your application's tests.
//!
//! ```no_run
//! # fn main() -> Result<(), plumeria::Error> {
//! let cluster = plumeria::testing::Cluster::start(3)?;
//! let client = cluster.builder().build_blocking()?;
//! let guard = client.lock("orders/42")?;
//! cluster.stop_member(1)?;
//! assert!(guard.is_valid());
//! cluster.lose_locks(&client)?;
//! assert!(!guard.is_valid());
//! # Ok(()) }
//! ```
//!
//! The `lock-server` binary must be on your `PATH`, or `PLUMERIA_SERVER` must point to it. All functions
//! block the calling thread, but also work in async tests.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::engine::{Mutex, TEST_CLUSTER_CREDENTIALS};
use crate::{Builder, Client, Error, ErrorKind, blocking};

/// A real cluster on free local ports. Its members are stopped, and their data removed, when this value is
/// dropped or the process dies.
#[derive(Debug)]
pub struct Cluster {
    endpoints: Vec<String>,
    process: Mutex<Process>,
}

/// `lock-server dev --control`.
#[derive(Debug)]
struct Process {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Cluster {
    /// Starts 1 to 9 members, and waits until the cluster is available.
    ///
    /// # Errors
    /// Fails if the binary is missing or the cluster does not start.
    pub fn start(members: u16) -> Result<Self, Error> {
        let program = std::env::var_os("PLUMERIA_SERVER").filter(|program| !program.is_empty());
        Cluster::start_with(program.unwrap_or_else(|| "lock-server".into()), members)
    }

    /// Like [`Cluster::start`], but takes the path to `lock-server`.
    ///
    /// # Errors
    /// See [`Cluster::start`].
    pub fn start_with(program: impl AsRef<OsStr>, members: u16) -> Result<Self, Error> {
        let mut command = Command::new(&program);
        command.args(["dev", "--base-port=0", "--control", &format!("--replicas={members}")]);
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| {
            let remedy = "install the Plumeria server, or set PLUMERIA_SERVER to its path";
            failure(format!("'{}' cannot be started: {error}; {remedy}", program.as_ref().display()))
        })?;
        let answers = BufReader::new(child.stdout.take().expect("stdout is a pipe"));
        let mut process = Process { child, answers };
        let endpoints = process.read_line()?.split(',').map(str::to_owned).collect();
        Ok(Cluster { endpoints, process: Mutex::new(process) })
    }

    /// Returns the members' addresses, ordered by member number.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns a builder for a client of this cluster.
    ///
    /// The client ignores `LOCK_CREDENTIALS` and the TLS environment variables.
    pub fn builder(&self) -> Builder {
        Client::builder().endpoints(&self.endpoints).credentials(TEST_CLUSTER_CREDENTIALS)
    }

    /// Kills a member. Members are numbered from 1. Without a majority, the cluster is unavailable.
    ///
    /// # Errors
    /// Fails if the cluster has no such member.
    pub fn stop_member(&self, number: u16) -> Result<(), Error> {
        self.process.lock().execute(&format!("stop {number}"))
    }

    /// Restarts a stopped member with its data, and waits until it responds.
    ///
    /// # Errors
    /// Fails if the cluster has no such member, or the member does not start.
    pub fn start_member(&self, number: u16) -> Result<(), Error> {
        self.process.lock().execute(&format!("start {number}"))
    }

    /// Simulates session expiry for an async or blocking client. Its guards become invalid, no revoke hook
    /// runs, and other clients can acquire its locks. Its next call opens a new session.
    ///
    /// If `valid_for` was called on a guard, this waits until the reported time has passed or the guard is
    /// dropped.
    ///
    /// # Errors
    /// Fails if no primary confirms that the session has ended.
    pub fn lose_locks(&self, client: &impl AsRef<Client>) -> Result<(), Error> {
        lock_client::blocking::block_on(client.as_ref().sessions()?.lose_locks())
    }
}

impl AsRef<Client> for Client {
    fn as_ref(&self) -> &Client {
        self
    }
}

impl AsRef<Client> for blocking::Client {
    fn as_ref(&self) -> &Client {
        self.as_async()
    }
}

impl Process {
    fn execute(&mut self, command: &str) -> Result<(), Error> {
        // If the process has exited, the read reports why.
        drop(self.child.stdin.as_mut().map(|input| writeln!(input, "{command}")));
        self.read_line()?.strip_prefix("error ").map_or(Ok(()), |problem| Err(failure(problem.to_owned())))
    }

    fn read_line(&mut self) -> Result<String, Error> {
        let mut line = String::new();
        if self.answers.read_line(&mut line).is_ok_and(|length| length > 0) {
            return Ok(line.trim().to_owned());
        }
        drop(self.child.stderr.take().map(|mut messages| messages.read_to_string(&mut line)));
        Err(failure(format!("the test cluster has exited: {}", line.trim())))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Waiting closes stdin, and the cluster stops when it sees end of file.
        drop(self.child.wait());
    }
}

fn failure(message: String) -> Error {
    Error::new(ErrorKind::Other, message)
}
