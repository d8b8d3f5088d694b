//! Lets a library read a token after its use has ended (C3).
//!
//! Each use takes a number from its grant. Only the use with the last number can claim the token later,
//! and the claim ends the grant. The core refuses the claim while a user has not taken its number yet.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use lock_protocol::{FencingToken, Mode};

use crate::core::cache::uses::CacheMode;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;

/// The place of one use among the uses of its grant.
#[derive(Debug)]
pub struct Receipt {
    local: Weak<LocalLock>,
    token: FencingToken,
    uses: Arc<AtomicU64>,
    number: u64,
}

impl Receipt {
    /// Counts a use. Returns `None` if it may share its token, because it is shared or cached explicitly.
    pub fn take(guard: &LockGuard) -> Option<Self> {
        let (token, latest) = (guard.peek_token(), &mut guard.local.uses.lock().latest);
        latest.take_if(|(latest, _)| *latest < token);
        // A guard of an earlier grant is invalid, and no use of that grant follows it.
        let (_, uses) = Some(latest.get_or_insert_with(|| (token, Arc::default()))).filter(|grant| grant.0 == token)?;
        let number = uses.fetch_add(1, Ordering::SeqCst) + 1;
        let is_own = guard.mode() == Mode::Exclusive && guard.cache_mode != CacheMode::Explicit;
        is_own.then(|| Receipt { local: Arc::downgrade(&guard.local), token, uses: Arc::clone(uses), number })
    }

    /// Returns whether no later use has had the grant. If so, none will. Call it after the use has ended.
    pub fn claim(self) -> bool {
        let is_last = || self.uses.load(Ordering::SeqCst) == self.number;
        self.local.upgrade().map_or_else(is_last, |local| local.end_grant(self.token, is_last))
    }
}
