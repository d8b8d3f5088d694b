//! What a lock records about its acquisitions for the libraries; see [`sections`](super::sections) and
//! [`receipt`](super::receipt).

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

use lock_protocol::FencingToken;

use crate::core::cache::GuardKey;
use crate::shell::sync::unpoisoned;

/// The only mutex taken while this one is held is the one for the lease's outages.
#[derive(Debug, Default)]
pub(super) struct Acquisitions(Mutex<List>);

#[derive(Debug, Default)]
pub(super) struct List {
    /// The guards of the running critical sections, oldest first.
    pub(super) running: Vec<GuardKey>,
    /// Number of acquires that may pass a stale critical section.
    pub(super) pass_count: u32,
    /// The highest token of a stale critical section that such an acquire has passed.
    pub(super) highest_passed_token: Option<FencingToken>,
    /// The latest receipt's grant, and how many acquisitions it has had.
    pub(super) latest_receipt: Option<(FencingToken, Arc<AtomicU64>)>,
}

impl Acquisitions {
    pub(super) fn lock(&self) -> MutexGuard<'_, List> {
        unpoisoned(self.0.lock())
    }

    /// The highest token that a stale critical section keeps, or 0.
    pub(super) fn highest_stale_token(&self, is_lost: impl Fn(&GuardKey) -> bool) -> FencingToken {
        let list = self.lock();
        let lost = list.running.iter().filter(|key| is_lost(key) && list.pass_count == 0);
        lost.map(|key| key.token).max().unwrap_or(FencingToken(0))
    }
}
