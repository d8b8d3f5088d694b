//! Decides whether a client keeps a lock after its acquisition ends; see [`reuse`](crate::core::cache::reuse) and
//! [`heat`](crate::core::heat).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use lock_protocol::{FencingToken, LockName};

use crate::core::cache::CachedLock;
use crate::core::cache::acquisitions::CacheMode;
use crate::core::cache::reuse::{Caching, Score};
use crate::core::heat::Heat;
use crate::shell::sync::Mutex;

/// An acquisition that has ended.
pub(crate) struct EndedAcquisition {
    pub(super) name_hash: u64,
    pub(super) token: FencingToken,
    pub(super) cache_mode: CacheMode,
    pub(super) is_pinned: bool,
    pub(super) now_ns: u64,
}

/// One client's caching policy. No other mutex is taken while one of these is held.
#[derive(Debug)]
pub(crate) struct CachePolicy {
    caching: Caching,
    /// A race between threads loses at most one trial's result.
    score: AtomicU16,
    heat: Mutex<Heat>,
    /// The grants that are cached because they are hot, ordered by the boot time of their next check, in ns.
    hot_grants: Mutex<BTreeSet<(u64, LockName, FencingToken)>>,
    /// The earliest time in `hot_grants`, or `u64::MAX`. It changes only while that mutex is held.
    next_check_ns: AtomicU64,
    /// The number of cached locks; see [`CachedLock::update_is_counted`].
    cached_count: AtomicU64,
}

impl CachePolicy {
    pub(crate) fn new(caching: Caching) -> Self {
        CachePolicy {
            caching,
            score: AtomicU16::new(Score::FIRST.0),
            heat: Mutex::new(Heat::default()),
            hot_grants: Mutex::new(BTreeSet::new()),
            next_check_ns: AtomicU64::new(u64::MAX),
            cached_count: AtomicU64::new(0),
        }
    }

    pub(crate) fn on_trial_ended(&self, is_won: bool) {
        self.score.store(self.score().after(is_won).0, Ordering::Relaxed);
    }

    /// Call this after every change to the lock. Returns whether it has become the only cached lock.
    pub(super) fn recount<W>(&self, cache: &mut CachedLock<W>) -> bool {
        let change = cache.update_is_counted();
        if change == Some(false) {
            self.cached_count.fetch_sub(1, Ordering::Relaxed);
        }
        change == Some(true) && self.cached_count.fetch_add(1, Ordering::Relaxed) == 0
    }

    pub(super) fn has_cached(&self) -> bool {
        self.cached_count.load(Ordering::Relaxed) > 0
    }

    fn score(&self) -> Score {
        Score(self.score.load(Ordering::Relaxed))
    }

    /// The boot time at which the next hot lock check is due, in ns.
    pub(crate) fn next_check_ns(&self) -> Option<u64> {
        Some(self.next_check_ns.load(Ordering::SeqCst)).filter(|check_ns| *check_ns != u64::MAX)
    }

    /// Returns whether this is the earliest check.
    pub(super) fn schedule_check(&self, check_ns: u64, name: LockName, token: FencingToken) -> bool {
        let mut hot = self.hot_grants.lock();
        hot.insert((check_ns, name, token));
        self.next_check_ns.fetch_min(check_ns, Ordering::SeqCst) > check_ns
    }

    pub(super) fn take_due_check(&self, now_ns: u64) -> Option<(LockName, FencingToken)> {
        let mut hot = self.hot_grants.lock();
        hot.first().filter(|(check_ns, ..)| *check_ns <= now_ns)?;
        let (_, name, token) = hot.pop_first()?;
        self.next_check_ns.store(hot.first().map_or(u64::MAX, |(check_ns, ..)| *check_ns), Ordering::SeqCst);
        Some((name, token))
    }

    /// Whether to keep this grant after an acquisition ends in this cache mode. An application that has a hook keeps
    /// data under its locks.
    pub(crate) fn should_keep<W>(
        &self,
        cache: &mut CachedLock<W>,
        EndedAcquisition { name_hash, token, cache_mode, is_pinned, now_ns }: EndedAcquisition,
        has_hook: bool,
    ) -> bool {
        let pays = cache.has_won_trial() || is_pinned || self.score().selects_for_trial(token);
        match (cache_mode, self.caching) {
            (CacheMode::Never, _) | (_, Caching::Never) => false,
            (CacheMode::Explicit, Caching::Always) => true,
            (CacheMode::Explicit, Caching::Adaptive) => pays || has_hook,
            (CacheMode::Hot, _) => self.heat.lock().on_acquisition(name_hash, now_ns, cache.take_waited_ns()) && pays,
        }
    }
}
