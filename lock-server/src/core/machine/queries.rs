//! Queries from operators and tools, for a page of locks or a single lock.
//!
//! An answer always fits in a frame: a page ends early if it grows large, and a lock shows at most [`PAGE_MAX_ENTRIES`]
//! holders and waiters.

use std::ops::Bound;

use lock_protocol::{
    ClientIdentity, Holder, LockEntry, LockName, PAGE_MAX_ENTRIES, Query, QueryAnswer, SessionId, Waiter,
    WatchedHolder, WatchedLock,
};

use super::Machine;
use super::lock::Lock;

/// A page ends with the entry that reaches this size. It is small because answers that a client does not read stay in
/// memory. One entry has at most `2 * PAGE_MAX_ENTRIES` holders and waiters of about 600 bytes each, plus a 1 KiB value
/// per holder, so an answer is at most 2.4 MB.
const PAGE_BYTES: usize = 32 << 10;
/// Like `PAGE_BYTES`, for a watch's pages. It is larger because a client may watch a million locks, and receives no
/// changes until it has read them all.
const WATCHED_PAGE_BYTES: usize = 128 << 10;

impl Machine {
    /// Answers a query from the current state.
    pub fn on_read(&self, query: &Query) -> QueryAnswer {
        match query {
            Query::Forced { name } => self.on_read_forced(name),
            Query::Kept { after, limit } => self.on_read_retained(*after, *limit),
            Query::Locks { prefix, after, limit } => self.page(prefix, after.as_ref(), *limit),
            Query::Inspect { name } => QueryAnswer::Inspect(match self.table.get(name) {
                Some(lock) => self.entry(name, lock),
                None => LockEntry { name: name.clone(), holders: Vec::new(), waiters: Vec::new() },
            }),
        }
    }

    fn page(&self, prefix: &str, after: Option<&LockName>, limit: u32) -> QueryAnswer {
        let entry = |name: &LockName, lock: &Lock| {
            let entry = self.entry(name, lock);
            (entry_bytes(&entry), entry)
        };
        let (entries, more) = self.locks_page(prefix, after, limit, PAGE_BYTES, entry);
        QueryAnswer::Locks { entries, more }
    }

    /// A page of locks with their values, and whether another page follows.
    pub fn watched_page(&self, prefix: &str, after: Option<&LockName>, limit: u32) -> (Vec<WatchedLock>, bool) {
        let entry = |name: &LockName, lock: &Lock| {
            let entry = self.entry(name, lock);
            let mut bytes = entry_bytes(&entry);
            let with_value = |holder: Holder| {
                let value = lock.value(holder.session).map(|published| published.value.clone());
                bytes += value.as_ref().map_or(0, |value| value.as_str().len());
                WatchedHolder { holder, value }
            };
            let holders = entry.holders.into_iter().map(with_value).collect();
            (bytes, WatchedLock { name: entry.name, holders, waiters: entry.waiters })
        };
        self.locks_page(prefix, after, limit, WATCHED_PAGE_BYTES, entry)
    }

    /// A page ends with the entry that reaches `limit_bytes`. `entry` returns the size of an entry
    /// and the entry.
    fn locks_page<Entry>(
        &self,
        prefix: &str,
        after: Option<&LockName>,
        limit: u32,
        limit_bytes: usize,
        entry: impl Fn(&LockName, &Lock) -> (usize, Entry),
    ) -> (Vec<Entry>, bool) {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).clamp(1, PAGE_MAX_ENTRIES);
        let Some(start) = first_name(prefix, after.map_or(Bound::Unbounded, Bound::Excluded)) else {
            return (Vec::new(), false);
        };
        let mut locks = self.table.from(start).take_while(|(name, _)| name.as_str().starts_with(prefix));
        let mut entries = Vec::new();
        let mut size_bytes = 0;
        for (name, lock) in locks.by_ref() {
            let (bytes, entry) = entry(name, lock);
            size_bytes += bytes;
            entries.push(entry);
            if entries.len() == limit || size_bytes >= limit_bytes {
                break;
            }
        }
        (entries, locks.next().is_some())
    }

    fn entry(&self, name: &LockName, lock: &Lock) -> LockEntry {
        let mut holders: Vec<Holder> = lock
            .holders()
            .take(PAGE_MAX_ENTRIES)
            .map(|grant| {
                let ClientIdentity { client, host, pid } = self.identity(grant.session);
                Holder {
                    session: grant.session,
                    client,
                    host,
                    pid,
                    mode: grant.mode(),
                    token: grant.token(),
                    since_ms: self.time.ms_since(grant.since_us),
                }
            })
            .collect();
        holders.sort_by_key(|holder| (holder.token, holder.session));
        let queue = lock.queue().into_iter().flat_map(|queue| queue.iter());
        let waiters = queue.take(PAGE_MAX_ENTRIES).map(|(_, waiter)| {
            let ClientIdentity { client, host, pid } = self.identity(waiter.session);
            let since_ms = self.time.ms_since(waiter.since_us);
            Waiter { session: waiter.session, client, host, pid, mode: waiter.mode, since_ms }
        });
        LockEntry { name: name.clone(), holders, waiters: waiters.collect() }
    }

    pub(super) fn identity(&self, session: SessionId) -> ClientIdentity {
        self.sessions.get(session).map(|session| session.identity.clone()).unwrap_or_default()
    }
}

/// The lower bound for names with this prefix, but no lower than `from`. `None` if no name can start with the prefix,
/// because it is too long or contains control characters.
pub(super) fn first_name(prefix: &str, from: Bound<&LockName>) -> Option<Bound<LockName>> {
    match from {
        Bound::Included(name) | Bound::Excluded(name) if name.as_str() >= prefix => Some(from.cloned()),
        _ if prefix.is_empty() => Some(Bound::Unbounded),
        _ => LockName::new(prefix).ok().map(Bound::Included),
    }
}

/// Approximate size of the encoded entry.
fn entry_bytes(entry: &LockEntry) -> usize {
    let holders: usize = entry.holders.iter().map(|holder| holder.client.len() + holder.host.len() + 50).sum();
    let waiters: usize = entry.waiters.iter().map(|waiter| waiter.client.len() + waiter.host.len() + 50).sum();
    entry.name.as_str().len() + 10 + holders + waiters
}
