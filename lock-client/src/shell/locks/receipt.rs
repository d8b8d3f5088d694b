//! Lets a library read a token after its use has ended (C3).
//!
//! Each use takes a number from its grant. Only the use with the last number can claim the token later,
//! and the claim ends the grant. The core refuses the claim while a user has not taken its number yet.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use lock_protocol::{FencingToken, Mode};

use crate::core::cache::uses::CacheMode;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::sync::unpoisoned;

/// The grant of a lock's latest receipt.
pub(super) type LatestGrant = Mutex<Option<Arc<Grant>>>;

#[derive(Debug)]
pub(super) struct Grant {
    token: FencingToken,
    uses: AtomicU64,
    local: Weak<LocalLock>,
}

/// The place of one use among the uses of its grant.
#[derive(Debug)]
pub struct Receipt {
    grant: Arc<Grant>,
    number: u64,
}

impl Receipt {
    /// Counts a use. Returns `None` if it may share its token, because it is shared or cached explicitly.
    pub fn take(guard: &LockGuard) -> Option<Self> {
        let (token, mut latest) = (guard.peek_token(), unpoisoned(guard.local.latest_grant.lock()));
        let new = || Arc::new(Grant { token, uses: AtomicU64::new(0), local: Arc::downgrade(&guard.local) });
        latest.take_if(|grant| grant.token < token);
        // A guard of an earlier grant is invalid, and no use of that grant follows it.
        let grant = Some(latest.get_or_insert_with(new)).filter(|grant| grant.token == token)?;
        let number = grant.uses.fetch_add(1, Ordering::SeqCst) + 1;
        let is_own = guard.mode() == Mode::Exclusive && guard.cache_mode != CacheMode::Explicit;
        is_own.then(|| Receipt { grant: Arc::clone(grant), number })
    }

    /// Returns whether no later use has had the grant. If so, none will. Call it after the use has ended.
    pub fn claim(self) -> bool {
        let is_last = || self.grant.uses.load(Ordering::SeqCst) == self.number;
        self.grant.local.upgrade().map_or_else(is_last, |local| local.end_grant(self.grant.token, is_last))
    }
}

impl LocalLock {
    /// See [`CachedLock::end_grant`](crate::core::cache::CachedLock::end_grant).
    pub(crate) fn end_grant(self: &Arc<Self>, token: FencingToken, is_last: impl FnOnce() -> bool) -> bool {
        match self.shared() {
            Some(shared) => self.step(&shared, |cache, step| cache.end_grant(token, is_last, step)),
            None => is_last(),
        }
    }
}
