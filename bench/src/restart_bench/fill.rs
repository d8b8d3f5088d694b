//! Fills the state and the log of a cluster to a given size, through normal clients.
//!
//! A cached lock is held and stays in every replica's state until the client closes. A client with
//! a small cache soon releases its locks, which leaves ops in the log and nothing in the state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lock_client::{LOCKS_MAX, LockClient, LockName, Mode};
use tokio::task::JoinSet;

use plumeria_tests::lab::{Checked, Failure};

/// Approximate bytes of a held lock in a snapshot, in addition to its name. The results contain the
/// real size.
const LOCK_BYTES: u64 = 80;
/// Approximate bytes of an acquire and a release in the log, in addition to two names.
const CYCLE_BYTES: u64 = 160;
const SESSION_LEASE: Duration = Duration::from_secs(3600);
const CONNECT_MAX: Duration = Duration::from_secs(60);
/// Concurrent acquires.
const IN_FLIGHT: u64 = 256;
/// Cache size of the client that fills only the log.
const FEW: usize = 512;

/// Holds the state until it is dropped.
#[derive(Debug)]
pub(super) struct Filling {
    holder: LockClient,
}

impl Filling {
    /// Fills the state and then the log.
    pub(super) async fn make(endpoints: &[String], state_bytes: u64, log_bytes: u64) -> Checked<Filling> {
        let name_bytes = LockName::MAX_BYTES as u64;
        let builder = LockClient::builder(endpoints).name("holder").lease(SESSION_LEASE).connect_timeout(CONNECT_MAX);
        let holder = builder.cache(LOCKS_MAX, SESSION_LEASE).connect().await?;
        acquire_all(&holder, "state", state_bytes / (name_bytes + LOCK_BYTES)).await?;
        let builder = LockClient::builder(endpoints).name("churn").lease(SESSION_LEASE).connect_timeout(CONNECT_MAX);
        let churn = builder.cache(FEW, SESSION_LEASE).connect().await?;
        acquire_all(&churn, "log", log_bytes / (2 * name_bytes + CYCLE_BYTES)).await?;
        churn.close().await?;
        Ok(Filling { holder })
    }

    /// Drops the sessions without closing them, because the cluster ends.
    pub(super) fn abandon(self) {
        self.holder.abandon();
    }
}

async fn acquire_all(client: &LockClient, prefix: &str, count: u64) -> Checked<()> {
    let next = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let (client, next, prefix) = (client.clone(), Arc::clone(&next), prefix.to_owned());
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return Checked::Ok(());
                }
                // Names of maximum length that differ at the beginning, as real ones do.
                let name = format!("{:.<width$}", format!("{prefix}/{number}/"), width = LockName::MAX_BYTES);
                drop(client.acquire(name, Mode::Exclusive).await?);
            }
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| Failure::Wrong(format!("a user: {error}")))??;
    }
    Ok(())
}
