//! Lists locks page by page, so that there is no limit on their number.

use lock_client::{LockName, Operator, WatchedLock};

use crate::output::failure::{Failure, exit};

/// Maximum number of waiters that the cluster lists for one lock.
pub(crate) const WAITERS_MAX: usize = 1000;

/// The remaining pages, ordered by lock name.
pub(crate) struct LockPages<'a> {
    client: &'a Operator,
    prefix: &'a str,
    /// The last name on the previous page.
    after: Option<LockName>,
    is_complete: bool,
}

impl<'a> LockPages<'a> {
    /// All locks whose names start with `prefix`.
    pub(crate) fn new(client: &'a Operator, prefix: &'a str) -> Self {
        LockPages { client, prefix, after: None, is_complete: false }
    }

    /// The next page, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<WatchedLock>>, Failure> {
        if self.is_complete {
            return Ok(None);
        }
        let (page, has_more) = self.client.values_page(self.prefix, self.after.clone(), usize::MAX).await?;
        let last = page.last().map(|entry| entry.name.clone());
        if has_more && last <= self.after {
            return Err(Failure::new(
                exit::UNAVAILABLE,
                "the list is incomplete, because the cluster sent the same page twice; try again",
            ));
        }
        self.after = last;
        self.is_complete = !has_more;
        Ok(Some(page))
    }
}

/// Example locks for tests.
#[cfg(test)]
pub(crate) mod examples {
    use lock_client::{
        FencingToken, Holder, LockEntry, LockName, Mark, Mode, Period, PermitEntry, PermitSize, SessionId, Waiter,
    };

    pub(crate) fn holder(session: u64) -> Holder {
        Holder {
            session: SessionId(session),
            client: "indexer-7".into(),
            host: "db1".into(),
            pid: 42,
            mode: Mode::Shared,
            token: FencingToken(17),
            since_ms: 61_000,
        }
    }

    pub(crate) fn waiter(session: u64) -> Waiter {
        Waiter {
            session: SessionId(session),
            client: "web".into(),
            host: "db2".into(),
            pid: 9,
            mode: Mode::Exclusive,
            since_ms: 1500,
        }
    }

    /// A permit with weight 2 and limit 3.
    pub(crate) fn permit(name: &str, session: u64, slot: Option<u32>) -> PermitEntry {
        PermitEntry {
            name: LockName::new(name).expect("a name"),
            token: FencingToken(session + 10),
            session: SessionId(session),
            client: "encoder".into(),
            host: "gpu1".into(),
            pid: 42,
            size: PermitSize::new(3, 2).expect("a valid size"),
            slot,
            since_ms: 61_000,
            blocked_ms: None,
        }
    }

    /// A mark for the second hour of 1970.
    pub(crate) fn mark(name: &str) -> Mark {
        Mark {
            name: LockName::new(name).expect("a name"),
            period: Period::new(3_600_000, 7_200_000).expect("a period"),
            started_ms: 3_602_000,
            session: SessionId(3),
            client: "cron".into(),
            host: "db1".into(),
            pid: 42,
            token: FencingToken(17),
        }
    }

    pub(crate) fn entry(name: &str, holders: &[Holder], waiters: &[Waiter]) -> LockEntry {
        LockEntry { name: LockName::new(name).expect("a name"), holders: holders.into(), waiters: waiters.into() }
    }
}
