//! A process with many sessions that hold one lock each.
//!
//! It opens the sessions and prints a [`Tally`]. It then reads one [`Order`] per line from stdin, executes it and
//! responds with a tally, all in JSON. At the end of the input, it exits without closing its sessions. The Go and Java
//! versions do the same.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use lock_client::cores::{ClerkThread, on_thread};
use lock_client::{Builder, LockClient, LockGuard, Mode};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use plumeria_tests::lab::client_tls;
use plumeria_tests::program;

/// Timeout of a connect and of an acquire.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Sessions that are opened at a time on one connection.
const CONCURRENT_OPENS: usize = 8;

/// Settings of one process.
#[derive(Clone, Debug, Args)]
pub struct ClientProcessFlags {
    #[arg(long, value_delimiter = ',')]
    endpoints: Vec<String>,
    #[arg(long)]
    connections: u32,
    /// Sessions on each connection.
    #[arg(long)]
    sessions_each: u64,
    #[arg(long)]
    lease_ms: u64,
    /// Time between the starts of two connections.
    #[arg(long)]
    spacing_us: u64,
    /// Outage grace of each session's first lock, or 0.
    #[arg(long)]
    grace_ms: u64,
    /// Directory with the files for TLS.
    #[arg(long)]
    certificates: Option<PathBuf>,
}

/// What all sessions do at the same time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// Acquire a new lock.
    Acquire,
    /// Confirm the guard of the first lock. A lost guard stays lost.
    CheckGuard,
}

/// Results of many sessions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    /// Failures whose message names a limit.
    pub(super) limited: u64,
    /// Longest time until a failure.
    pub(super) slowest_failure_ms: u64,
    /// Message of one failure. A message that names no limit comes first.
    pub(super) example: Option<String>,
}

impl Tally {
    pub(super) fn add(mut self, other: Tally) -> Tally {
        if self.failed == self.limited && other.failed > 0 {
            self.example = other.example;
        }
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.limited += other.limited;
        self.slowest_failure_ms = self.slowest_failure_ms.max(other.slowest_failure_ms);
        self
    }

    fn of<T>(result: &Result<T, String>, took: Duration) -> Tally {
        match result {
            Ok(_) => Tally { succeeded: 1, ..Tally::default() },
            Err(why) => Tally {
                succeeded: 0,
                failed: 1,
                limited: u64::from(why.contains("limit")),
                slowest_failure_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                example: Some(why.clone()),
            },
        }
    }
}

/// A session with its lock.
struct Holder {
    client: LockClient,
    guard: LockGuard,
}

/// The work of the process. One thread runs the clerks of all connections.
///
/// # Errors
/// The system refuses a runtime, or the input is not an order.
pub fn run_client_process(flags: &ClientProcessFlags) -> Result<(), String> {
    let runtime = program::runtime()?;
    let clerks = ClerkThread::start().map_err(|error| error.to_string())?;
    let builder = on_thread(LockClient::builder(&flags.endpoints).name("crowd"), &clerks);
    let mut builder = builder.lease(Duration::from_millis(flags.lease_ms)).connect_timeout(CALL_TIMEOUT);
    if let Some(dir) = &flags.certificates {
        builder = builder.tls(client_tls(dir).map_err(|failure| failure.to_string())?);
    }
    let opened = (0..flags.connections).map(|number| open_connection(flags, &builder, number));
    let opened = runtime.block_on(join_all(opened));
    let (holders, tallies): (Vec<_>, Vec<_>) = opened.into_iter().flatten().unzip();
    let holders: Vec<Holder> = holders.into_iter().flatten().collect();
    print(tallies)?;
    for (round, line) in std::io::stdin().lines().map_while(Result::ok).enumerate() {
        let order = serde_json::from_str(&line).map_err(|error| format!("'{line}' is not an order: {error}"))?;
        print(runtime.block_on(join_all(holders.iter().map(|holder| holder.execute(order, round)))))?;
    }
    // Dropping the clients would close their sessions one by one.
    std::process::exit(0)
}

fn print(tallies: Vec<Tally>) -> Result<(), String> {
    let sum = tallies.into_iter().fold(Tally::default(), Tally::add);
    println!("{}", serde_json::to_string(&sum).map_err(|error| error.to_string())?);
    Ok(())
}

/// Opens the sessions of one connection.
async fn open_connection(flags: &ClientProcessFlags, builder: &Builder, number: u32) -> Vec<(Option<Holder>, Tally)> {
    sleep(Duration::from_micros(flags.spacing_us) * number).await;
    let first = Holder::open(flags, builder.clone()).await;
    let mut opened = Vec::new();
    if let Some(Holder { client, .. }) = &first.0 {
        let others = (1..flags.sessions_each).map(|_| Holder::open(flags, builder.clone().share_connection(client)));
        opened = stream::iter(others).buffer_unordered(CONCURRENT_OPENS).collect().await;
    }
    opened.push(first);
    opened
}

impl Holder {
    async fn open(flags: &ClientProcessFlags, builder: Builder) -> (Option<Holder>, Tally) {
        let began = Instant::now();
        let opened = async {
            let client = builder.connect().await.map_err(|error| error.to_string())?;
            let mut guard = acquire(&client, "held").await?;
            guard.set_outage_grace(Duration::from_millis(flags.grace_ms));
            Ok(Holder { client, guard })
        };
        let opened = opened.await;
        let tally = Tally::of(&opened, began.elapsed());
        (opened.ok(), tally)
    }

    async fn execute(&self, order: Order, round: usize) -> Tally {
        let began = Instant::now();
        let result = match order {
            Order::Acquire => acquire(&self.client, &format!("round-{round}")).await.map(drop),
            Order::CheckGuard => self.guard.confirm().await.map_err(|loss| format!("the guard is lost: {loss:?}")),
        };
        Tally::of(&result, began.elapsed())
    }
}

async fn acquire(client: &LockClient, prefix: &str) -> Result<LockGuard, String> {
    let name = format!("{prefix}/{}", client.session());
    client.acquire_timeout(name, Mode::Exclusive, CALL_TIMEOUT).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tally_prefers_a_non_limit_failure_as_its_example_in_any_order() {
        let tally = |why: &str| Tally::of::<()>(&Err(why.to_owned()), Duration::ZERO);
        for order in [["at its limit", "reset", "at its limit"], ["reset", "at its limit", "at its limit"]] {
            let sum = order.map(tally).into_iter().fold(Tally::of(&Ok(()), Duration::ZERO), Tally::add);
            assert_eq!((sum.succeeded, sum.failed, sum.limited, sum.example.as_deref()), (1, 3, 2, Some("reset")));
        }
    }
}
