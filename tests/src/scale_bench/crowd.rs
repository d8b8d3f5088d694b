//! Many sessions in several processes, from the benchmark's point of view.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::crowd_process::{Order, Tally};
use crate::lab::{Checked, Cluster, Failure, wrong};

/// Connections of one process. A client needs two descriptors while it asks another member, and a
/// process may have 20,000 on small systems.
const CONNECTIONS_EACH: u64 = 5000;
/// New connections per second, of all processes together.
const CONNECTS_PER_S: u64 = 1500;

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
        connections: u64,
        sessions_each: u64,
        lease: Duration,
    ) -> Checked<(Crowd, Tally)> {
        let count = connections.div_ceil(CONNECTIONS_EACH);
        let mut crowd = Crowd(Vec::new());
        for number in 0..count {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("crowd").args([
                format!("--endpoints={}", cluster.endpoints().join(",")),
                format!("--connections={}", (connections + number) / count),
                format!("--sessions-each={sessions_each}"),
                format!("--lease-ms={}", lease.as_millis()),
                format!("--spacing-us={}", 1_000_000 * count / CONNECTS_PER_S),
            ]);
            command.args(cluster.certificates().map(|dir| format!("--certificates={}", dir.display())));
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
