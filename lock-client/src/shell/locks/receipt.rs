//! Lets a library read a token after its acquisition has ended (C3).
//!
//! Each acquisition takes a number from its grant. Only the acquisition with the last number can claim the token later,
//! and the claim ends the grant. The core rejects the claim while any user has yet to take its number.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use lock_protocol::{FencingToken, Mode};

use crate::core::cache::acquisitions::CacheMode;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;

/// One acquisition's position among the acquisitions of its grant.
#[derive(Debug)]
pub struct Receipt {
    local: Weak<LocalLock>,
    token: FencingToken,
    acquisitions: Arc<AtomicU64>,
    number: u64,
}

impl Receipt {
    /// Counts an acquisition. Returns `None` if it may share its token, because it is shared or explicitly cached.
    pub fn take(guard: &LockGuard) -> Option<Self> {
        let token = guard.peek_token();
        let latest = &mut guard.local.acquisitions.lock().latest_receipt;
        latest.take_if(|(latest, _)| *latest < token);
        // A guard from an earlier grant is invalid, and no further acquisition of that grant follows it.
        let (_, acquisitions) =
            Some(latest.get_or_insert_with(|| (token, Arc::default()))).filter(|grant| grant.0 == token)?;
        let number = acquisitions.fetch_add(1, Ordering::SeqCst) + 1;
        let is_own = guard.mode() == Mode::Exclusive && guard.cache_mode != CacheMode::Explicit;
        is_own.then(|| Receipt {
            local: Arc::downgrade(&guard.local),
            token,
            acquisitions: Arc::clone(acquisitions),
            number,
        })
    }

    /// Returns true if no later acquisition has used the grant, in which case none will. Call this after the
    /// acquisition has ended.
    pub fn claim(self) -> bool {
        let is_last = || self.acquisitions.load(Ordering::SeqCst) == self.number;
        self.local.upgrade().map_or_else(is_last, |local| local.end_grant(self.token, is_last))
    }
}
