//! The benchmark's handle to many sessions that run in several processes.

use std::process::Stdio;
use std::time::Duration;

use clap::ValueEnum;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::crowd_process::{Order, Tally};
use super::sessions::LOW_PRIORITY_NICE;
use plumeria_tests::lab::{Checked, Cluster, Failure, wrong};
use plumeria_tests::program;

/// Clients of one process. Each needs a descriptor for every member, and a process may have 20,000 on small systems.
const CONNECTIONS_PER_PROCESS: u64 = 5000;

/// An implementation of the client. Python and Node use the one in Rust.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Library {
    /// This program's own client.
    Rust,
    /// The program crowd-go beside this one.
    Go,
    /// The program crowd-java beside this one. Each client needs up to six threads, so pass --clients.
    Java,
}

/// The clients of a crowd. Each session has one lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clients {
    pub(super) library: Library,
    pub(super) connections: u64,
    pub(super) sessions_each: u64,
    pub(super) lease: Duration,
    /// Outage grace of each session's first lock, or zero.
    pub(super) grace: Duration,
    /// Whether the processes have a low priority, because real clients run on other machines.
    pub(super) has_low_priority: bool,
    /// Whether all clients connect at the same moment.
    pub(super) connects_at_once: bool,
}

impl Clients {
    /// Clients with a connection each and the priority of the members. They connect one after the other.
    pub(super) fn new(library: Library, connections: u64, lease: Duration) -> Clients {
        let grace = Duration::ZERO;
        Clients {
            library,
            connections,
            sessions_each: 1,
            lease,
            grace,
            has_low_priority: false,
            connects_at_once: false,
        }
    }

    /// Time between two new connections, of all processes together.
    fn spacing_us(&self) -> u64 {
        match self.library {
            _ if self.connects_at_once => 0,
            Library::Java => 10_000,
            _ if self.has_low_priority => 1000,
            _ => 2500,
        }
    }

    fn command(&self, cluster: &Cluster, connections: u64, spacing_us: u64) -> Checked<Command> {
        let mut command = Command::new("nice");
        command.arg(format!("-n{}", if self.has_low_priority { LOW_PRIORITY_NICE } else { 0 }));
        let lease_ms = self.lease.as_millis();
        let grace_ms = self.grace.as_millis();
        let name = match self.library {
            Library::Go => "crowd-go",
            Library::Java => "crowd-java",
            Library::Rust => {
                command.arg(std::env::current_exe()?).arg("crowd").args([
                    format!("--endpoints={}", cluster.endpoints().join(",")),
                    format!("--connections={connections}"),
                    format!("--sessions-each={}", self.sessions_each),
                    format!("--lease-ms={lease_ms}"),
                    format!("--spacing-us={spacing_us}"),
                    format!("--grace-ms={grace_ms}"),
                ]);
                command.args(cluster.certificates().map(|dir| format!("--certificates={}", dir.display())));
                return Ok(command);
            }
        };
        let Ok(path) = program::sibling_binary(name) else {
            return wrong(format!("{name} is missing: bench/run scale builds it"));
        };
        command.arg(path).args([connections.into(), lease_ms, spacing_us.into(), grace_ms].map(|it| it.to_string()));
        command.env("LOCK_ENDPOINTS", cluster.endpoints().join(",")).env_remove("LOCK_TLS_CLUSTER");
        for (variable, file) in [("LOCK_TLS_CERT", "lab.crt"), ("LOCK_TLS_KEY", "lab.key"), ("LOCK_TLS_CA", "ca.crt")] {
            match cluster.certificates() {
                Some(dir) => command.env(variable, dir.join(file)),
                None => command.env_remove(variable),
            };
        }
        Ok(command)
    }
}

/// The processes. They are killed when this is dropped.
#[derive(Debug)]
pub(super) struct ClientProcesses(Vec<Process>);

#[derive(Debug)]
struct Process {
    _child: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl ClientProcesses {
    /// Opens the sessions, each with one lock. The running program must have the subcommand `crowd`.
    pub(super) async fn open(cluster: &Cluster, clients: Clients) -> Checked<(ClientProcesses, Tally)> {
        let count = clients.connections.div_ceil(CONNECTIONS_PER_PROCESS);
        let mut crowd = ClientProcesses(Vec::new());
        for number in 0..count {
            let connections = (clients.connections + number) / count;
            let mut command = clients.command(cluster, connections, count * clients.spacing_us())?;
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
            let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
                return wrong("a process without pipes");
            };
            crowd.0.push(Process { _child: child, stdin, stdout: BufReader::new(stdout).lines() });
        }
        let opened = crowd.tally().await?;
        Ok((crowd, opened))
    }

    /// Returns when all open sessions have executed the order.
    pub(super) async fn execute(&mut self, order: Order) -> Checked<Tally> {
        let line = serde_json::to_string(&order).map_err(|error| Failure::Wrong(error.to_string()))? + "\n";
        for process in &mut self.0 {
            process.stdin.write_all(line.as_bytes()).await?;
        }
        self.tally().await
    }

    /// The wait ends, because each call of a session has a timeout.
    async fn tally(&mut self) -> Checked<Tally> {
        let mut sum = Tally::default();
        for process in &mut self.0 {
            let Some(line) = process.stdout.next_line().await? else { return wrong("a process with sessions ended") };
            sum = sum.add(serde_json::from_str(&line).map_err(|error| Failure::Wrong(format!("'{line}': {error}")))?);
        }
        Ok(sum)
    }
}
