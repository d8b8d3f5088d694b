//! Decides for a client whether it keeps a lock after its use, see
//! [`reuse`](crate::core::cache::reuse) and [`heat`](crate::core::heat).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use lock_protocol::{FencingToken, LockName};

use crate::core::cache::CachedLock;
use crate::core::cache::reuse::{Caching, Score};
use crate::core::cache::uses::{CacheMode, HOT_IDLE_NS};
use crate::core::heat::Heat;
use crate::shell::locks::local_lock::{LocalLock, Reply};
use crate::shell::shared::Shared;
use crate::shell::sync::Mutex;

/// Most hot locks that the clerk checks before it looks at the lease again.
const CHECKS_AT_ONCE: usize = 1024;

/// The caching of one client. No other mutex is taken while one of these is held.
#[derive(Debug)]
pub(crate) struct CachePolicy {
    caching: Caching,
    /// A race between threads loses at most the result of a trial.
    score: AtomicU16,
    heat: Mutex<Heat>,
    /// The grants that are cached because they are hot, by the boot time of their next check, ns.
    hot: Mutex<BTreeSet<(u64, LockName, FencingToken)>>,
    /// The first time in `hot`, or `u64::MAX`. It changes only while that mutex is held.
    next_check_ns: AtomicU64,
}

impl CachePolicy {
    pub(crate) fn new(caching: Caching) -> Self {
        CachePolicy {
            caching,
            score: AtomicU16::new(Score::FIRST.0),
            heat: Mutex::new(Heat::default()),
            hot: Mutex::new(BTreeSet::new()),
            next_check_ns: AtomicU64::new(u64::MAX),
        }
    }

    pub(crate) fn on_trial_ended(&self, is_won: bool) {
        self.score.store(self.score().after(is_won).0, Ordering::Relaxed);
    }

    fn score(&self) -> Score {
        Score(self.score.load(Ordering::Relaxed))
    }

    /// Boot time at which [`Shared::check_hot_locks`] is due, ns.
    pub(crate) fn next_check_ns(&self) -> Option<u64> {
        Some(self.next_check_ns.load(Ordering::SeqCst)).filter(|check_ns| *check_ns != u64::MAX)
    }

    /// Returns whether this is the earliest check.
    fn plan_check(&self, check_ns: u64, name: LockName, token: FencingToken) -> bool {
        let mut hot = self.hot.lock();
        hot.insert((check_ns, name, token));
        self.next_check_ns.fetch_min(check_ns, Ordering::SeqCst) > check_ns
    }

    fn take_due_check(&self, now_ns: u64) -> Option<(LockName, FencingToken)> {
        let mut hot = self.hot.lock();
        hot.first().filter(|(check_ns, ..)| *check_ns <= now_ns)?;
        let (_, name, token) = hot.pop_first()?;
        self.next_check_ns.store(hot.first().map_or(u64::MAX, |(check_ns, ..)| *check_ns), Ordering::SeqCst);
        Some((name, token))
    }
}

impl Shared {
    /// Whether to keep this grant after a use in this cache mode. The caller holds the lock's mutex.
    pub(crate) fn keeps(
        &self,
        local: &LocalLock,
        cache: &mut CachedLock<Reply>,
        token: FencingToken,
        cache_mode: CacheMode,
    ) -> bool {
        let policy = &self.cache_policy;
        let pays = cache.has_won_trial() || local.is_pinned() || policy.score().favours(token);
        match (cache_mode, policy.caching) {
            (CacheMode::Never, _) | (_, Caching::Never) => false,
            (CacheMode::Explicit, Caching::Always) => true,
            // A program with one of these hooks keeps data under its locks.
            (CacheMode::Explicit, Caching::Adaptive) => {
                pays || self.recoverer.has_group() || self.releaser.has_revoke_hook()
            }
            (CacheMode::Hot, _) => {
                let now_ns = self.lease.clock.boot_ns();
                policy.heat.lock().on_use(local.name(), now_ns, cache.take_waited_ns()) && pays
            }
        }
    }

    /// The client keeps this grant because it is hot. The clerk releases it when it has become cold.
    pub(crate) fn on_hot(&self, name: &LockName, token: FencingToken) {
        let check_ns = self.lease.clock.boot_ns().saturating_add(HOT_IDLE_NS);
        if self.cache_policy.plan_check(check_ns, name.clone(), token) {
            self.signals.work.notify_one();
        }
    }

    /// Releases some of the hot locks that have become cold.
    pub(crate) fn check_hot_locks(&self, now_ns: u64) {
        for (name, token) in std::iter::from_fn(|| self.cache_policy.take_due_check(now_ns)).take(CHECKS_AT_ONCE) {
            if let Some(local) = self.table.find(name.as_str())
                && let Some(check_ns) =
                    local.step(self, |cache, step| local.is_hot().then(|| cache.cool(token, step))?)
            {
                self.cache_policy.plan_check(check_ns, name, token);
            }
        }
    }
}
