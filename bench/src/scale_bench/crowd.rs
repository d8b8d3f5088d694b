//! Many sessions in several processes, from the benchmark's point of view.

use std::process::Stdio;
use std::time::Duration;

use clap::ValueEnum;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::crowd_process::{Order, Tally};
use super::sessions::GIVES_WAY;
use plumeria_tests::lab::{Checked, Cluster, Failure, wrong};
use plumeria_tests::program;

/// Connections of one process. A client needs two descriptors while it asks another member, and a
/// process may have 20,000 on small systems.
const CONNECTIONS_EACH: u64 = 5000;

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

impl Library {
    /// New connections per second, of all processes together.
    fn connects_per_s(self) -> u64 {
        match self {
            Library::Rust => 1500,
            Library::Go => 1000,
            Library::Java => 200,
        }
    }
}

/// The processes. They are killed when this is dropped.
#[derive(Debug)]
pub(super) struct Crowd(Vec<Process>);

#[derive(Debug)]
struct Process {
    _child: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Crowd {
    /// Opens the sessions, each with one lock. The running program must have the subcommand `crowd`.
    pub(super) async fn open(
        cluster: &Cluster,
        library: Library,
        connections: u64,
        sessions_each: u64,
        lease: Duration,
    ) -> Checked<(Crowd, Tally)> {
        let count = connections.div_ceil(CONNECTIONS_EACH);
        let spacing_us = 1_000_000 * count / library.connects_per_s();
        let mut crowd = Crowd(Vec::new());
        for number in 0..count {
            let part = Part { connections: (connections + number) / count, lease, spacing_us };
            let mut command = match library {
                Library::Rust => part.in_rust(cluster, sessions_each)?,
                Library::Go => part.in_program(cluster, "crowd-go")?,
                Library::Java => part.in_program(cluster, "crowd-java")?,
            };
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

/// The clients of one process.
struct Part {
    connections: u64,
    lease: Duration,
    /// Time between the starts of two connections.
    spacing_us: u64,
}

impl Part {
    fn in_rust(&self, cluster: &Cluster, sessions_each: u64) -> Checked<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("crowd").args([
            format!("--endpoints={}", cluster.endpoints().join(",")),
            format!("--connections={}", self.connections),
            format!("--sessions-each={sessions_each}"),
            format!("--lease-ms={}", self.lease.as_millis()),
            format!("--spacing-us={}", self.spacing_us),
        ]);
        command.args(cluster.certificates().map(|dir| format!("--certificates={}", dir.display())));
        Ok(command)
    }

    fn in_program(&self, cluster: &Cluster, name: &str) -> Checked<Command> {
        let Ok(path) = program::beside(name) else {
            return wrong(format!("{name} is missing: bench/run scale builds it"));
        };
        let mut command = Command::new("nice");
        command.arg(format!("-n{GIVES_WAY}")).arg(path);
        command.args([self.connections.to_string(), self.lease.as_millis().to_string(), self.spacing_us.to_string()]);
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
