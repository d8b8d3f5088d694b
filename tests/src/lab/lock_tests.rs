//! The five tests from the MIT labs' lock tester, with an oracle that checks every grant.
//!
//! Each test uses six clients with one session each.

use std::time::Duration;

use lock_client::{LockClient, Mode};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::DEADLINE;
use super::failure::{Checked, wrong};
use super::oracle::Oracle;
use super::storm::connect;

/// Number of clients, as in the labs.
const CLIENTS: usize = 6;

/// The test settings.
#[derive(Clone, Debug)]
pub struct LockTestSettings {
    /// Server addresses.
    pub endpoints: Vec<String>,
    /// How many times each task in tests 3 to 5 acquires the lock. The labs use 10.
    pub rounds: u32,
    /// How long test 2 holds the lock. The labs use 1 s.
    pub hold_time: Duration,
    /// The clients' lease.
    pub lease: Duration,
}

impl LockTestSettings {
    /// The settings that the labs use.
    pub fn new(endpoints: Vec<String>) -> Self {
        LockTestSettings { endpoints, rounds: 10, hold_time: Duration::from_secs(1), lease: Duration::from_secs(10) }
    }
}

/// Description of each test.
pub const LOCK_TESTS: [(u32, &str); 5] = [
    (1, "one client acquires two locks, and a cached one again with the same token"),
    (2, "six clients hold one lock, each for a while"),
    (3, "six clients compete for one lock"),
    (4, "two users of one client alternate"),
    (5, "five users of one client and one of another compete for a lock"),
];

/// Runs one test.
///
/// # Errors
/// Fails if a lock has two holders at once, a token does not increase, or a lock is not granted in time.
pub async fn run_lock_test(number: u32, settings: &LockTestSettings) -> Checked<()> {
    let mut clients = Vec::new();
    for index in 0..CLIENTS {
        clients.push(connect(&settings.endpoints, &format!("lock-tester-{index}"), settings.lease).await?);
    }
    let name = format!("lock-tester/{number}/a");
    let oracle = Oracle::default();
    let once = (1, settings.hold_time);
    let often = (settings.rounds, Duration::ZERO);
    match number {
        1 => one_client(&oracle, &clients[0], &name).await?,
        2 => run_users(&oracle, &clients, &[0, 1, 2, 3, 4, 5], &name, once).await?,
        3 => run_users(&oracle, &clients, &[0, 1, 2, 3, 4, 5], &name, often).await?,
        4 => run_users(&oracle, &clients, &[0, 0], &name, often).await?,
        5 => run_users(&oracle, &clients, &[0, 0, 0, 0, 0, 1], &name, often).await?,
        other => return wrong(format!("test {other} does not exist: choose 1 to 5")),
    }
    for client in &clients {
        client.close().await?;
    }
    Ok(())
}

async fn one_client(oracle: &Oracle, client: &LockClient, name: &str) -> Checked<()> {
    let other = format!("{name}/b");
    let first = acquire(oracle, 0, client, name).await?.token();
    let again = acquire(oracle, 0, client, name).await?.token();
    if first != again {
        return wrong(format!(
            "a cached lock changed its token from {first} to {again} although no other client wanted it"
        ));
    }
    let outer = acquire(oracle, 0, client, name).await?;
    let inner = acquire(oracle, 0, client, &other).await?;
    drop(inner);
    drop(outer);
    Ok(())
}

/// Runs one task for each entry of `users`, on the client with that index.
async fn run_users(
    oracle: &Oracle,
    clients: &[LockClient],
    users: &[usize],
    name: &str,
    (rounds, hold): (u32, Duration),
) -> Checked<()> {
    let mut tasks: JoinSet<Checked<()>> = JoinSet::new();
    for index in users {
        let oracle = oracle.clone();
        let client = clients[*index].clone();
        let name = name.to_owned();
        let index = *index as u64;
        tasks.spawn(async move {
            for _ in 0..rounds {
                let held = acquire(&oracle, index, &client, &name).await?;
                sleep(hold).await;
                drop(held);
            }
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(result) => result?,
            Err(error) => return wrong(format!("a user's task failed: {error}")),
        }
    }
    Ok(())
}

async fn acquire(oracle: &Oracle, index: u64, client: &LockClient, name: &str) -> Checked<super::oracle::Held> {
    match timeout(DEADLINE, client.acquire(name, Mode::Exclusive)).await {
        Ok(guard) => oracle.record_grant(index, guard?),
        Err(_) => wrong(format!("client {index} did not get {name} within {DEADLINE:?}")),
    }
}
