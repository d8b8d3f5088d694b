//! All of a session's locks. The clerk passes events to them, and does their periodic work in small batches.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lock_protocol::{LockName, Mode};

use crate::core::cache::{CachedLock, Step};
use crate::core::session_events::CacheLimits;
use crate::core::shared_session::LockTable;
use crate::error::AcquireError;
use crate::shell::drop_wait::DropWait;
use crate::shell::locks::caching::CachePolicy;
use crate::shell::locks::local_lock::{LockContext, Reply};
use crate::shell::locks::refusals::Refusals;
use crate::shell::locks::table::Table;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::shell::sync::{Mutex, Notify};

/// After settling this many locks, the clerk checks the lease before it settles more.
const SETTLE_BATCH_SIZE: usize = 4096;
/// The interval between sweeps is the idle time limit divided by this number, clamped to the two bounds.
const SWEEPS_PER_IDLE_LIMIT: u32 = 8;
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(5);
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The idle time limit while the cluster is near its limit of lock entries, in ns.
const NEAR_LOCK_LIMIT_IDLE_NS: u64 = 1_000_000_000;
/// Maximum number of hot locks that the clerk examines before it checks the lease again.
const CHECK_BATCH_SIZE: usize = 1024;
/// Maximum number of a client's local users that can wait at the same time. The server has the same limit per session.
const WAITERS_MAX: usize = 65_536;

/// The locks of one session.
pub(crate) struct Locks {
    pub(super) shared: Arc<Shared>,
    pub(crate) context: Arc<LockContext>,
    pub(crate) table: Table,
    /// The number of local users that are waiting for a lock.
    waiters: AtomicUsize,
    pub(super) next_set: AtomicU64,
    /// The number of try-acquires that have succeeded since the last one failed, excluding those of cached locks.
    pub(super) successful_tries: AtomicU64,
    pub(super) refusals: Mutex<Refusals>,
    limits: CacheLimits,
    /// Whether the last sweep stopped at its limit and should continue.
    is_sweeping: AtomicBool,
    /// Whether the current sweep uses [`NEAR_LOCK_LIMIT_IDLE_NS`].
    is_near_lock_limit: AtomicBool,
    /// The next table shard whose locks have to settle after a lease renewal.
    next_shard: AtomicUsize,
}

impl Locks {
    pub(crate) fn new(shared: &Arc<Shared>, limits: CacheLimits, has_recovery_hook: bool) -> Self {
        let own = Arc::clone(shared);
        let policy = CachePolicy::new(limits.caching);
        let context = Arc::new(LockContext {
            shared: own,
            policy,
            sets: Mutex::default(),
            revoked: Mutex::default(),
            stepped: Notify::default(),
            revoke_hook: OnceLock::default(),
            has_recovery_hook,
            drop_wait: DropWait::default(),
        });
        let table = Table::new(Arc::clone(&shared.lease), Arc::downgrade(&context));
        let shared = Arc::clone(shared);
        let next_shard = AtomicUsize::new(usize::MAX);
        Locks {
            shared,
            context,
            table,
            waiters: AtomicUsize::default(),
            next_set: AtomicU64::default(),
            successful_tries: AtomicU64::default(),
            refusals: Mutex::default(),
            limits,
            is_sweeping: AtomicBool::default(),
            is_near_lock_limit: AtomicBool::default(),
            next_shard,
        }
    }

    /// Counts waiters until the result is dropped. Returns an error if they exceed [`WAITERS_MAX`].
    pub(super) fn count_waiters(&self, count: usize) -> Result<WaiterCountGuard<'_>, AcquireError> {
        let before = self.waiters.fetch_add(count, Ordering::Relaxed);
        let counted = WaiterCountGuard(self, count);
        let limit =
            || AcquireError::Limit(format!("{WAITERS_MAX} calls are already waiting in this client; retry later"));
        (before + count <= WAITERS_MAX).then_some(counted).ok_or_else(limit)
    }

    /// Settles the first batch of locks. [`LockTable::settle_more`] handles the rest.
    pub(crate) fn settle_all(&self) {
        self.next_shard.store(0, Ordering::Relaxed);
        self.settle_more();
    }
}

pub(super) struct WaiterCountGuard<'a>(&'a Locks, usize);

impl Drop for WaiterCountGuard<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl LockTable for Locks {
    type Waiter = Reply;

    fn step<R>(
        &self,
        name: &LockName,
        make: bool,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> Option<R> {
        // `LockName` has already validated the name, so the table returns no error.
        let made = || self.table.local(name.as_str()).ok();
        let local = self.table.find(name.as_str()).or_else(|| make.then(made).flatten())?;
        let result = local.step(decide);
        self.table.remove_if_unused(local);
        result
    }

    fn is_in_use_against(&self, name: &LockName, mode: Mode) -> bool {
        let Some(local) = self.table.find(name.as_str()) else { return false };
        let is_in_use = local.is_in_use_against(mode);
        self.table.remove_if_unused(local);
        is_in_use
    }

    fn step_all(&self, mut decide: impl FnMut(&mut CachedLock<Reply>, &mut Step<'_, Reply>)) {
        for local in self.table.locals() {
            local.step(&mut decide);
        }
    }

    fn take_revoked(&self) -> BTreeSet<LockName> {
        std::mem::take(&mut *self.context.revoked.lock())
    }

    fn settle_more(&self) {
        let mut settled = 0;
        while let Some(locals) = self.table.shard_locks(self.next_shard.load(Ordering::Relaxed)) {
            self.next_shard.fetch_add(1, Ordering::Relaxed);
            settled += locals.len();
            for local in locals {
                local.step(CachedLock::settle);
            }
            if settled >= SETTLE_BATCH_SIZE {
                return self.shared.wake_clerk();
            }
        }
    }

    fn cooling_ns(&self) -> Option<u64> {
        self.context.policy.next_check_ns()
    }

    fn cool(&self, now_ns: u64) {
        let policy = &self.context.policy;
        for (name, token) in std::iter::from_fn(|| policy.take_due_check(now_ns)).take(CHECK_BATCH_SIZE) {
            if let Some(local) = self.table.find(name.as_str())
                && let Some(Some(check_ns)) =
                    local.step(|cache, step| local.is_hot().then(|| cache.check_hot_grant(token, step))?)
            {
                policy.schedule_check(check_ns, name, token);
            }
        }
    }

    fn sweep(&self) {
        let mut limits = self.limits;
        if self.is_near_lock_limit.load(Ordering::Relaxed) {
            limits.idle_ns = limits.idle_ns.min(NEAR_LOCK_LIMIT_IDLE_NS);
        }
        let overdue = self.table.overdue(self.shared.lease.clock.boot_ns(), limits);
        let mut evicted = false;
        for local in &overdue.locals {
            evicted |= local.step(|cache, step| cache.evict(step)) == Some(true);
        }
        // Without a valid lease, the client evicts nothing and sweeps again at the next interval.
        let is_sweeping = overdue.is_truncated() && evicted;
        self.is_sweeping.store(is_sweeping, Ordering::Relaxed);
        self.is_near_lock_limit.fetch_and(is_sweeping, Ordering::Relaxed);
        if is_sweeping {
            self.shared.wake_clerk();
        }
    }

    fn sweep_interval(&self) -> Duration {
        (Duration::from_nanos(self.limits.idle_ns) / SWEEPS_PER_IDLE_LIMIT)
            .clamp(SWEEP_INTERVAL_MIN, SWEEP_INTERVAL_MAX)
    }

    fn on_near_lock_limit(&self) {
        self.is_near_lock_limit.store(true, Ordering::Relaxed);
        self.is_sweeping.store(true, Ordering::Relaxed);
    }

    fn is_sweeping(&self) -> bool {
        self.is_sweeping.load(Ordering::Relaxed)
    }

    fn has_cached(&self) -> bool {
        self.context.policy.has_cached()
    }

    fn is_full(&self) -> bool {
        self.table.len() > self.limits.locks
    }
}
