//! Watches: a client reads the state of locks, and then fetches their changes.
//!
//! A client first reads the state page by page ([`ReadLocks`]). The first page includes a [`WatchPosition`], from which
//! the client then fetches the changes ([`FetchChanges`]), each tagged with its op number. The server keeps only the
//! most recent changes. If it has dropped the client's next change, because the client is slow or the primary has
//! changed, it answers [`Changes::Lost`] and the client reads the state again. This way a client always knows when it
//! has missed a change, and a slow client costs the server no extra memory.
//!
//! [`WatchedLock::apply`] applies a change to the state of a lock. Each page reflects the state after its own op, so it
//! may already include some of the changes. The client must skip any change whose op is not later than the page's.

use serde::{Deserialize, Serialize};

use crate::{FencingToken, Holder, LockEntry, LockName, LockValue, Mode, PAGE_MAX_ENTRIES, SessionId, Waiter};

/// A lock with its holders, values and waiters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedLock {
    /// Name of the lock.
    pub name: LockName,
    /// Holders, ordered by fencing token, at most [`PAGE_MAX_ENTRIES`].
    pub holders: Vec<WatchedHolder>,
    /// Waiters in queue order, at most [`PAGE_MAX_ENTRIES`].
    pub waiters: Vec<Waiter>,
}

/// A session that holds a lock, with the value that it has published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedHolder {
    /// The session and its grant.
    pub holder: Holder,
    /// The published value, or `None` if the holder has not published one.
    pub value: Option<LockValue>,
}

/// A change to one lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockEvent {
    /// Number of the op that made the change. One op can make several changes.
    pub op: u64,
    /// The lock.
    pub name: LockName,
    /// What has changed.
    pub change: LockChange,
}

/// What has changed. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockChange {
    /// The session was granted the lock. This replaces its earlier grant or its place in the queue,
    /// if it had one.
    Granted(Holder),
    /// The session's grant was downgraded to shared mode.
    Downgraded {
        /// The holder.
        session: SessionId,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// The holder published a value.
    Published {
        /// The holder.
        session: SessionId,
        /// Fencing token of the grant.
        token: FencingToken,
        /// The value.
        value: LockValue,
    },
    /// The session released the lock, or closed normally.
    Released {
        /// The former holder.
        session: SessionId,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// The grant ended because the session's lease expired, the client abandoned the session, or an operator
    /// forcibly released the lock.
    Lost {
        /// The former holder.
        session: SessionId,
        /// Fencing token of the grant.
        token: FencingToken,
    },
    /// The session joined the end of the queue.
    Waiting(Waiter),
    /// The session left the queue without a grant.
    Left {
        /// The former waiter.
        session: SessionId,
    },
}

/// Reads locks with their values, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLocks {
    /// Prefix that the names must start with.
    pub prefix: String,
    /// Last name of the previous page.
    pub after: Option<LockName>,
    /// Maximum number of entries to return, capped at [`PAGE_MAX_ENTRIES`].
    pub limit: u32,
    /// Whether the client will go on to watch the prefix. If so, the response includes a position, and the server keeps
    /// the changes that follow. A client that reads several pages uses the first page's position.
    pub watch: bool,
}

/// A page of locks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocksPage {
    /// The page shows the state after this op.
    pub op: u64,
    /// The locks, ordered by name.
    pub locks: Vec<WatchedLock>,
    /// Whether another page follows.
    pub more: bool,
    /// Position in the change stream after `op`, if the client requested it.
    pub position: Option<WatchPosition>,
}

/// A position in a primary's change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPosition {
    /// Identifies the watch on this prefix at one primary.
    pub watch: u64,
    /// Number of the next change at that primary.
    pub next: u64,
}

/// Fetches changes to the locks with this prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchChanges {
    /// The prefix from the [`ReadLocks`] that started the watch.
    pub prefix: String,
    /// Position from the previous answer.
    pub position: WatchPosition,
    /// How long the server may wait for a change, in ms, capped at [`WATCH_WAIT_MAX_MS`].
    pub wait_ms: u32,
}

/// Maximum time that the server waits for a change before returning an empty response, in ms. It may respond after half
/// that time.
pub const WATCH_WAIT_MAX_MS: u32 = 10_000;
/// Maximum number of outstanding change fetches per connection. They do not count towards its limit on other calls.
pub const FETCHES_MAX: usize = 16_384;

/// The answer to a [`FetchChanges`]. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changes {
    /// The next changes.
    Next {
        /// The changes, in the order they happened. Empty if there were none before the wait timed out.
        events: Vec<LockEvent>,
        /// Position after these changes.
        position: WatchPosition,
    },
    /// The server no longer has all the changes since the position, so the client must read the state again.
    Lost,
}

impl LockEvent {
    /// The session that this change affects.
    pub fn session(&self) -> SessionId {
        match &self.change {
            LockChange::Granted(holder) => holder.session,
            LockChange::Waiting(waiter) => waiter.session,
            LockChange::Downgraded { session, .. }
            | LockChange::Published { session, .. }
            | LockChange::Released { session, .. }
            | LockChange::Lost { session, .. }
            | LockChange::Left { session } => *session,
        }
    }
}

/// Converts the entry into a lock whose holders have no values.
impl From<LockEntry> for WatchedLock {
    fn from(entry: LockEntry) -> Self {
        let LockEntry { name, holders, waiters } = entry;
        let holders = holders.into_iter().map(|holder| WatchedHolder { holder, value: None }).collect();
        WatchedLock { name, holders, waiters }
    }
}

impl WatchedLock {
    /// Creates a lock with no holders or waiters.
    pub fn free(name: LockName) -> Self {
        WatchedLock { name, holders: Vec::new(), waiters: Vec::new() }
    }

    /// Whether the lock has no holders or waiters.
    pub fn is_free(&self) -> bool {
        self.holders.is_empty() && self.waiters.is_empty()
    }

    /// Applies a change, which must be newer than this state.
    pub fn apply(&mut self, change: &LockChange) {
        match change {
            LockChange::Granted(holder) => {
                self.remove_session(holder.session);
                if self.holders.len() < PAGE_MAX_ENTRIES {
                    let place = |held: &WatchedHolder| {
                        (held.holder.token, held.holder.session) < (holder.token, holder.session)
                    };
                    let at = self.holders.partition_point(place);
                    self.holders.insert(at, WatchedHolder { holder: holder.clone(), value: None });
                }
            }
            LockChange::Downgraded { session, token } => {
                if let Some(held) = self.holder_mut(*session, *token) {
                    held.holder.mode = Mode::Shared;
                }
            }
            LockChange::Published { session, token, value } => {
                if let Some(held) = self.holder_mut(*session, *token) {
                    held.value = Some(value.clone());
                }
            }
            LockChange::Released { session, .. } | LockChange::Lost { session, .. } | LockChange::Left { session } => {
                self.remove_session(*session);
            }
            LockChange::Waiting(waiter) => {
                if self.waiters.len() < PAGE_MAX_ENTRIES {
                    self.waiters.push(waiter.clone());
                }
            }
        }
    }

    fn holder_mut(&mut self, session: SessionId, token: FencingToken) -> Option<&mut WatchedHolder> {
        self.holders.iter_mut().find(|held| (held.holder.session, held.holder.token) == (session, token))
    }

    fn remove_session(&mut self, session: SessionId) {
        self.holders.retain(|held| held.holder.session != session);
        self.waiters.retain(|waiter| waiter.session != session);
    }
}
