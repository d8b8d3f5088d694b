//! A load generator: clients that compete for a few locks while members die.
//!
//! Every grant is first checked by the [`Oracle`]. An error in any client stops the load, and is returned by
//! [`Storm::wait_for_grants`] or [`Storm::stop`]. The longest gap between grants is measured across all clients.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lock_client::{LockClient, Mode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::cluster::{DEADLINE, POLL};
use super::failure::{Checked, Failure, disturbed, wrong};
use super::oracle::Oracle;

/// How long a user holds a lock.
const HOLD: Duration = Duration::from_millis(1);
/// One in this many acquires is shared.
const SHARED_EVERY: u64 = 4;

/// The load settings.
#[derive(Clone, Debug)]
pub struct StormSettings {
    /// Number of clients, each with its own session.
    pub clients: u64,
    /// Number of locks.
    pub locks: u64,
    /// The clients' lease.
    pub lease: Duration,
    /// Prefix of the lock names.
    pub prefix: String,
}

impl Default for StormSettings {
    fn default() -> Self {
        StormSettings { clients: 6, locks: 3, lease: Duration::from_secs(10), prefix: "storm/".into() }
    }
}

/// A running load generator.
#[derive(Debug)]
pub struct Storm {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    clients: Vec<LockClient>,
}

/// Results of the load.
#[derive(Clone, Copy, Debug)]
pub struct StormReport {
    /// Locks granted to users.
    pub grants: u64,
    /// Longest time without a grant.
    pub longest_gap: Duration,
}

#[derive(Debug)]
struct Shared {
    oracle: Oracle,
    stop: AtomicBool,
    grants: AtomicU64,
    gap: Mutex<Gap>,
    failure: Mutex<Option<Failure>>,
}

#[derive(Debug)]
struct Gap {
    last_grant_at: Instant,
    longest: Duration,
}

impl Storm {
    /// Connects the clients and starts them.
    ///
    /// # Errors
    /// Fails if a client cannot connect.
    pub async fn start(endpoints: &[String], settings: &StormSettings) -> Checked<Storm> {
        let mut clients = Vec::new();
        for number in 0..settings.clients {
            clients.push(connect(endpoints, &format!("storm-{number}"), settings.lease).await?);
        }
        let shared = Arc::new(Shared {
            oracle: Oracle::default(),
            stop: AtomicBool::new(false),
            grants: AtomicU64::new(0),
            gap: Mutex::new(Gap { last_grant_at: now(), longest: Duration::ZERO }),
            failure: Mutex::new(None),
        });
        let mut tasks = JoinSet::new();
        for (number, client) in (0..).zip(&clients) {
            for lock in 0..settings.locks {
                let name = format!("{}{lock}", settings.prefix);
                let client = client.clone();
                let shared = Arc::clone(&shared);
                tasks.spawn(async move {
                    if let Err(failure) = shared.contend(number, &client, &name).await {
                        shared.failure.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(failure);
                        shared.stop.store(true, Ordering::Relaxed);
                    }
                });
            }
        }
        Ok(Storm { shared, tasks, clients })
    }

    /// Locks granted so far.
    pub fn grants(&self) -> u64 {
        self.shared.grants.load(Ordering::Relaxed)
    }

    /// Starts a new measurement of the longest gap.
    pub fn measure_from_now(&self) {
        *self.shared.gap.lock().unwrap_or_else(PoisonError::into_inner) =
            Gap { last_grant_at: now(), longest: Duration::ZERO };
    }

    /// Longest gap so far, including the current one.
    pub fn longest_gap(&self) -> Duration {
        let gap = self.shared.gap.lock().unwrap_or_else(PoisonError::into_inner);
        gap.longest.max(gap.last_grant_at.elapsed())
    }

    /// Waits for this many more grants.
    ///
    /// # Errors
    /// Fails if the grants do not arrive in time, or if a client found an error.
    pub async fn wait_for_grants(&self, more: u64) -> Checked<()> {
        let target = self.grants() + more;
        let mut seen = 0;
        let mut deadline = now() + DEADLINE;
        while self.grants() < target {
            if self.grants() > seen {
                seen = self.grants();
                deadline = now() + DEADLINE;
            }
            if let Some(failure) = self.shared.failure.lock().unwrap_or_else(PoisonError::into_inner).clone() {
                return Err(failure);
            }
            if now() > deadline {
                return wrong(format!(
                    "clients got {} of {more} locks, and then none for {DEADLINE:?}",
                    self.grants() + more - target
                ));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Checks that no gap since [`Storm::measure_from_now`] was longer than `most`.
    ///
    /// # Errors
    /// Fails if a gap was longer.
    pub fn check_no_gap_longer_than(&self, most: Duration) -> Checked<()> {
        let gap = self.longest_gap();
        if gap > most { disturbed(format!("no lock was granted for {gap:?}, {most:?} is allowed")) } else { Ok(()) }
    }

    /// Lets the users finish and closes the clients.
    ///
    /// # Errors
    /// Fails if a client found an error, or if the users do not finish.
    pub async fn stop(mut self) -> Checked<StormReport> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let all_end = async { while self.tasks.join_next().await.is_some() {} };
        let ended = tokio::time::timeout(DEADLINE, all_end).await;
        if let Some(failure) = self.shared.failure.lock().unwrap_or_else(PoisonError::into_inner).take() {
            return Err(failure);
        }
        if ended.is_err() {
            return wrong(format!("{} users do not get their locks", self.tasks.len()));
        }
        let report = StormReport { grants: self.grants(), longest_gap: self.longest_gap() };
        for client in self.clients.drain(..) {
            client.close().await?;
        }
        Ok(report)
    }
}

impl Shared {
    async fn contend(&self, client: u64, locks: &LockClient, name: &str) -> Checked<()> {
        let mut turn = client;
        while !self.stop.load(Ordering::Relaxed) {
            turn += 1;
            let mode = if turn.is_multiple_of(SHARED_EVERY) { Mode::Shared } else { Mode::Exclusive };
            let held = self.oracle.record_grant(client, locks.acquire(name, mode).await?)?;
            self.record_grant();
            sleep(HOLD).await;
            drop(held);
            // Give the other tasks on this thread a chance to use the locks that they were granted.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn record_grant(&self) {
        self.grants.fetch_add(1, Ordering::Relaxed);
        let mut gap = self.gap.lock().unwrap_or_else(PoisonError::into_inner);
        gap.longest = gap.longest.max(gap.last_grant_at.elapsed());
        gap.last_grant_at = now();
    }
}

/// Opens a session. This may take a while on a busy machine.
pub(crate) async fn connect(endpoints: &[String], name: &str, lease: Duration) -> Checked<LockClient> {
    let builder = LockClient::builder(endpoints).name(name).lease(lease).connect_timeout(DEADLINE);
    Ok(builder.connect().await?)
}

fn now() -> Instant {
    Instant::now()
}
