//! A record of what the service has acknowledged.
//!
//! Each granted lock is recorded here. A second session then looks the lock up, which returns the primary's state.

use std::collections::VecDeque;
use std::time::Duration;

use lock_client::{FencingToken, LockClient, LockEntry, LockGuard, Mode, SessionId};

use crate::lab::{Checked, wrong};

/// Longer than any outage in a kill loop.
const LEASE: Duration = Duration::from_secs(120);
/// Time within which a healthy service must answer everything.
const DEADLINE: Duration = Duration::from_secs(60);
/// Number of locks held at a time. Each of them survives this many kills.
const HELD_LOCKS_MAX: usize = 16;

/// Locks that one session holds, and a session that looks them up.
#[derive(Debug)]
pub(super) struct Ledger {
    keeper: LockClient,
    reader: LockClient,
    kept: VecDeque<LockGuard>,
    acquired_count: u64,
}

impl Ledger {
    pub(super) async fn start(endpoints: &[String]) -> Checked<Ledger> {
        Ok(Ledger {
            keeper: connect(endpoints, "keeper").await?,
            reader: connect(endpoints, "reader").await?,
            kept: VecDeque::new(),
            acquired_count: 0,
        })
    }

    /// Acquires another lock and holds it across several kills.
    pub(super) async fn acquire_next(&mut self) -> Checked<()> {
        self.acquired_count += 1;
        let name = format!("ledger/{}", self.acquired_count);
        self.kept.push_back(self.keeper.acquire_timeout(name, Mode::Exclusive, DEADLINE).await?);
        if self.kept.len() > HELD_LOCKS_MAX {
            self.kept.pop_front();
        }
        Ok(())
    }

    /// Checks that the service still knows about every held lock.
    pub(super) async fn check_intact(&self) -> Checked<()> {
        let session = self.keeper.session();
        for guard in &self.kept {
            let entry = self.reader.inspect(guard.name().as_str()).await?;
            check_grant(&entry, session, guard.token())?;
        }
        Ok(())
    }

    /// Releases the locks and closes both sessions.
    pub(super) async fn end(self) -> Checked<()> {
        drop(self.kept);
        self.keeper.close().await?;
        Ok(self.reader.close().await?)
    }
}

/// Checks that this grant is the lock's only one.
fn check_grant(entry: &LockEntry, session: SessionId, token: FencingToken) -> Checked<()> {
    if let [holder] = entry.holders.as_slice()
        && holder.session == session
        && holder.token == token
    {
        return Ok(());
    }
    let name = &entry.name;
    wrong(format!(
        "{name} was granted to session {session} with token {token}, but the service does not know this grant: \
         {entry:?}"
    ))
}

async fn connect(endpoints: &[String], name: &str) -> Checked<LockClient> {
    Ok(LockClient::builder(endpoints).name(name).lease(LEASE).connect_timeout(DEADLINE).connect().await?)
}

#[cfg(test)]
pub(super) mod tests {
    use lock_client::{Holder, LockName};

    use super::*;

    /// A lock with these holders, each given as its session and its token.
    pub(crate) fn entry_with(holders: &[(u64, u64)]) -> LockEntry {
        let holders = holders.iter().map(|&(session, token)| Holder {
            session: SessionId(session),
            client: String::new(),
            host: String::new(),
            pid: 0,
            mode: Mode::Exclusive,
            token: FencingToken(token),
            since_ms: 0,
        });
        LockEntry { name: LockName::new("a").expect("a name"), holders: holders.collect(), waiters: Vec::new() }
    }

    #[test]
    fn a_grant_that_a_kill_has_lost_changed_or_doubled_is_detected() {
        let check = |holders: &[(u64, u64)]| check_grant(&entry_with(holders), SessionId(3), FencingToken(5));
        assert_eq!(check(&[(3, 5)]), Ok(()));

        for holders in [vec![], vec![(4, 5)], vec![(3, 4)], vec![(3, 5), (4, 6)]] {
            let failure = check(&holders).expect_err("the holders differ").to_string();
            assert!(failure.contains("the service does not know this grant"), "{failure}");
        }
    }
}
