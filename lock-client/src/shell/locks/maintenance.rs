//! What the clerk does to the locks of its session: it passes events to them, and does their
//! periodic work in small parts.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use lock_protocol::LockName;

use crate::core::cache::{CachedLock, Step};
use crate::core::session_events::CacheLimits;
use crate::core::shared_session::{Eviction, LockTable};
use crate::shell::locks::local_lock::Reply;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::shell::sync::unpoisoned;

/// After this many locks, the clerk looks at the lease before it settles others.
const SETTLED_AT_ONCE: usize = 4096;
/// The time between two sweeps is the limit on idle time divided by this number, within the two bounds.
const SWEEPS_IN_IDLE_TIME: u32 = 8;
const SWEEP_MIN: Duration = Duration::from_millis(5);
const SWEEP_MAX: Duration = Duration::from_secs(60);
/// Limit on idle time while the cluster is near its limit of lock entries, ns.
const CROWDED_IDLE_NS: u64 = 1_000_000_000;

/// The periodic work on the locks that is due or under way.
#[derive(Debug)]
pub(crate) struct Maintenance {
    limits: CacheLimits,
    /// Whether the last sweep ended at its limit and should continue.
    is_sweeping: AtomicBool,
    /// Whether the current sweep uses [`CROWDED_IDLE_NS`].
    is_crowded: AtomicBool,
    /// Next shard of the table whose locks have to settle after a renewal of the lease.
    next_shard: AtomicUsize,
    /// Earliest boot time at which a lock's promise to its stale users ends, ns. `u64::MAX` if there is
    /// none. [`LockTable::settle_all`] computes it again.
    promise_end_ns: AtomicU64,
    /// See [`LockTable::take_revoked`].
    revoked: Mutex<BTreeSet<LockName>>,
}

impl Maintenance {
    pub(crate) fn new(limits: CacheLimits) -> Self {
        Maintenance {
            limits,
            is_sweeping: AtomicBool::new(false),
            is_crowded: AtomicBool::new(false),
            next_shard: AtomicUsize::new(usize::MAX),
            promise_end_ns: AtomicU64::new(u64::MAX),
            revoked: Mutex::default(),
        }
    }
}

impl Shared {
    /// The next renewal checks whether the revoke of this lock is still due.
    pub(crate) fn on_revoked(&self, name: &LockName) {
        unpoisoned(self.maintenance.revoked.lock()).insert(name.clone());
    }

    /// A lock has stale users until this boot time, ns. The clerk lets it settle then.
    pub(crate) fn on_stale(&self, until_ns: u64) {
        if self.maintenance.promise_end_ns.fetch_min(until_ns, Ordering::SeqCst) > until_ns {
            self.signals.work.notify_one();
        }
    }
}

impl LockTable for Shared {
    type Waiter = Reply;

    fn step<R>(
        &self,
        name: &LockName,
        make: bool,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> Option<R> {
        // `LockName` has checked the name, so the table returns no error.
        let made = || self.table.local(name.as_str(), self.weak()).ok();
        let local = self.table.find(name.as_str()).or_else(|| make.then(made).flatten())?;
        let result = local.step(self, decide);
        self.table.remove_unknown(local);
        Some(result)
    }

    fn step_all(&self, mut decide: impl FnMut(&mut CachedLock<Reply>, &mut Step<'_, Reply>)) {
        for local in self.table.locals() {
            local.step(self, &mut decide);
        }
    }

    fn settle_all(&self) {
        self.maintenance.promise_end_ns.store(u64::MAX, Ordering::SeqCst);
        self.maintenance.next_shard.store(0, Ordering::Relaxed);
        self.settle_more();
        self.wake_permits();
    }

    fn take_revoked(&self) -> BTreeSet<LockName> {
        std::mem::take(&mut *unpoisoned(self.maintenance.revoked.lock()))
    }

    fn settle_more(&self) {
        let mut settled = 0;
        while let Some(locals) = self.table.shard_cells(self.maintenance.next_shard.load(Ordering::Relaxed)) {
            self.maintenance.next_shard.fetch_add(1, Ordering::Relaxed);
            settled += locals.len();
            for local in locals {
                local.step(self, CachedLock::settle);
            }
            if settled >= SETTLED_AT_ONCE {
                return self.signals.work.notify_one();
            }
        }
    }

    fn promise_end_ns(&self) -> Option<u64> {
        Some(self.maintenance.promise_end_ns.load(Ordering::SeqCst)).filter(|end_ns| *end_ns != u64::MAX)
    }
}

impl Eviction for Shared {
    fn cooling_ns(&self) -> Option<u64> {
        self.cache_policy.next_check_ns()
    }

    fn cool(&self, now_ns: u64) {
        self.check_hot_locks(now_ns);
    }

    fn sweep(&self) {
        let mut limits = self.maintenance.limits;
        if self.maintenance.is_crowded.load(Ordering::Relaxed) {
            limits.idle_ns = limits.idle_ns.min(CROWDED_IDLE_NS);
        }
        let overdue = self.table.overdue(self.lease.clock.boot_ns(), limits);
        let mut evicted = false;
        for local in &overdue.locals {
            evicted |= local.step(self, |cache, step| cache.evict(step));
        }
        // Without a valid lease the client evicts no lock, and sweeps again at the next interval.
        let is_sweeping = overdue.is_cut() && evicted;
        self.maintenance.is_sweeping.store(is_sweeping, Ordering::Relaxed);
        self.maintenance.is_crowded.fetch_and(is_sweeping, Ordering::Relaxed);
        if is_sweeping {
            self.signals.work.notify_one();
        }
    }

    fn sweep_interval(&self) -> Duration {
        (Duration::from_nanos(self.maintenance.limits.idle_ns) / SWEEPS_IN_IDLE_TIME).clamp(SWEEP_MIN, SWEEP_MAX)
    }

    fn on_crowded(&self) {
        self.maintenance.is_crowded.store(true, Ordering::Relaxed);
        self.maintenance.is_sweeping.store(true, Ordering::Relaxed);
    }

    fn is_sweeping(&self) -> bool {
        self.maintenance.is_sweeping.load(Ordering::Relaxed)
    }

    fn is_full(&self) -> bool {
        self.table.len() > self.maintenance.limits.locks
    }
}
