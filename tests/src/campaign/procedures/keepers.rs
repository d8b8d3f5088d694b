//! Two clients that hold their locks until the next restore, and also run daily jobs. One of them connects through a
//! single address.
//!
//! The campaign's other clients hold locks only briefly, so they could miss a rollback to an older state.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_client::{LockClient, LockEntry, Mode, QueryError, Tls};
use tokio::time::timeout;

use super::site::{FORWARD_PORT, PORT, endpoints};
use crate::campaign::balancer;
use crate::campaign::fleet::DEADLINE;
use crate::campaign::library::{CallError, Granted, Library, WaitLimits};
use crate::lab::{Checked, Failure, wrong};

/// The longest lease of any client, and therefore the waiting period after a restore.
pub(super) const LEASE: Duration = Duration::from_secs(8);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Outlasts every outage in a sequence.
const GRACE: Duration = Duration::from_secs(600);

/// For each numbered daily job, the start of the period in which it ran, in ms.
pub(super) type Marks = BTreeMap<u64, u64>;

#[derive(Default)]
pub(super) struct Keepers {
    keepers: Vec<Keeper>,
    /// Marks that the cluster must have.
    pub(super) marks: Marks,
    /// Number of names used so far.
    names_used: u64,
}

struct Keeper {
    client: LockClient,
    locks: Vec<(String, Granted<<LockClient as Library>::Hold>)>,
}

impl Keepers {
    /// Replaces the sessions, and forgets their locks.
    pub(super) async fn connect(&mut self, tls: &Tls) -> Checked<()> {
        self.keepers.clear();
        for endpoints in [endpoints(PORT), vec![balancer::start(&endpoints(FORWARD_PORT)).await?]] {
            let builder = LockClient::builder(endpoints).name("keeper").tls(tls.clone()).lease(LEASE);
            let client = builder.connect_timeout(DEADLINE).connect().await?;
            self.keepers.push(Keeper { client, locks: Vec::new() });
        }
        Ok(())
    }

    /// Checks the locks and marks, and adds new ones.
    pub(super) async fn check(&mut self) -> Checked<()> {
        for (index, way) in ["directly", "through one address"].into_iter().enumerate() {
            match timeout(DEADLINE, self.check_keeper(index)).await {
                Ok(Err(Failure::Wrong(what))) => return wrong(format!("{what} (connected {way})")),
                Ok(checked) => checked?,
                Err(_) => return wrong(format!("a keeper is not served: it is connected {way}")),
            }
        }
        Ok(())
    }

    async fn check_keeper(&mut self, index: usize) -> Checked<()> {
        let refused = |why: CallError| Failure::Wrong(format!("a keeper is refused: {why}"));
        let Keeper { client, locks } = &mut self.keepers[index];
        // Checking the newest lock is enough: a lost session loses all its locks, and a rollback loses the newest ones.
        if let Some((name, granted)) = locks.last() {
            let is_valid = Library::confirm(client, &granted.hold).await.map_err(refused)?;
            if !is_valid || !is_listed(client, name, granted.token).await? {
                return wrong(format!("a held lock is lost: {name}"));
            }
        }
        self.names_used += 1;
        let name = format!("kept/{}", self.names_used);
        let limits = WaitLimits { timeout: None, grace: GRACE };
        let granted = Library::acquire(client, 0, &name, Mode::Exclusive, limits).await.map_err(refused)?;
        locks.push((name, granted));
        if index == 0 {
            self.marks.insert(self.names_used, 0);
            for (job, last_ms) in self.marks.iter_mut().rev().take(2) {
                let job = &format!("daily/{job}");
                match Library::run_once(client, 0, job, DAY).await {
                    Ok(from_ms) => note_run(job, last_ms, from_ms)?,
                    Err(CallError::Transient(_)) => {}
                    Err(why) => return Err(refused(why)),
                }
            }
        }
        Ok(())
    }
}

/// Records that a job ran in the period that starts at `from_ms`, which must differ from that of its last run.
fn note_run(job: &str, last_ms: &mut u64, from_ms: u64) -> Checked<()> {
    if from_ms == *last_ms {
        return wrong(format!("a daily job runs twice: {job}"));
    }
    *last_ms = from_ms;
    Ok(())
}

/// Whether the primary knows about this grant. Waits for a primary if there is none.
async fn is_listed(client: &LockClient, name: &str, token: u64) -> Checked<bool> {
    loop {
        match client.inspect(name).await {
            Err(QueryError::NoPrimary { .. }) => {}
            entry => return Ok(has_grant(&entry?, token)),
        }
    }
}

fn has_grant(entry: &LockEntry, token: u64) -> bool {
    entry.holders.iter().any(|holder| holder.token.0 == token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::ledger::tests::entry_with;

    #[test]
    fn a_rollback_that_loses_a_kept_lock_is_detected() {
        assert!(has_grant(&entry_with(&[(3, 5)]), 5));

        assert!(!has_grant(&entry_with(&[]), 5));
        assert!(!has_grant(&entry_with(&[(3, 4)]), 5));
    }

    #[test]
    fn a_daily_job_that_runs_twice_on_one_day_is_detected() {
        let day_ms = DAY.as_millis() as u64;
        let mut last_ms = 0;
        assert_eq!(note_run("daily/1", &mut last_ms, day_ms), Ok(()));
        assert_eq!(note_run("daily/1", &mut last_ms, 2 * day_ms), Ok(()));

        assert_eq!(note_run("daily/1", &mut last_ms, 2 * day_ms), wrong("a daily job runs twice: daily/1"));
    }
}
