//! Lock sets: several locks that a user acquires atomically.
//!
//! Two steps involve all of a set's locks at once: joining their queues, and requesting them. Both hold the mutexes of
//! all these locks, taken in name order. See `core/cache/sets.rs` for the reasons.
//!
//! The client first releases any of the set's locks that it has cached, unless all of them are cached and free.
//! Otherwise, one session could have a grant, a place in the queue and a set for the same name.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::try_join_all;

use crate::core::cache::SetId;
use crate::core::cache::acquisitions::CacheMode;
use crate::error::AcquireError;
use crate::shell::locks::guard::{LockGuard, Waiting};
use crate::shell::locks::local_lock::{LockContext, SetLocks};
use crate::shell::locks::maintenance::Locks;
use crate::shell::locks::{pending_tries, tries};
use crate::shell::shared::Shared;

/// Acquires all of these locks. Returns the guards in the same order.
pub(crate) async fn acquire_all(
    locks: &Locks,
    locals: SetLocks,
    cache_mode: CacheMode,
) -> Result<Vec<LockGuard>, AcquireError> {
    tries::wait_for_first_questions(&locals).await;
    let guards = join_queues(locks, locals, cache_mode).await?;
    for guard in &guards {
        guard.fail_conflicting_tries();
    }
    Ok(guards)
}

/// Like [`acquire_all`], but returns `None` if one of the locks is in use.
pub(crate) async fn attempt_all(
    locks: &Locks,
    locals: &SetLocks,
    cache_mode: CacheMode,
) -> Result<Option<Vec<LockGuard>>, AcquireError> {
    let attempt = tries::attempt(locks, locals, join_queues(locks, Arc::clone(locals), cache_mode));
    let guards = pending_tries::unless_won_locally(locks, locals, attempt).await?;
    for guard in guards.iter().flatten() {
        guard.fail_conflicting_tries();
    }
    Ok(guards)
}

async fn join_queues(locks: &Locks, locals: SetLocks, cache_mode: CacheMode) -> Result<Vec<LockGuard>, AcquireError> {
    let mut guards = loop {
        if let Some(guards) = take_cached(&locals, cache_mode)
            && guards.iter().all(LockGuard::is_valid)
        {
            break guards;
        }
        if let Some(guards) = wait(locks, &locals, cache_mode).await?
            && guards.iter().all(LockGuard::is_valid)
        {
            break guards;
        }
        // The lease ran out, or an operator ended a grant. A set is acquired as a whole, so start over.
        if let Some(error) = locks.shared.ending_error() {
            return Err(error);
        }
    };

    // The flag keeps a lock that belongs to a set from being transferred.
    for guard in &mut guards {
        guard.is_in_set = locals.len() > 1;
    }
    Ok(guards)
}

/// Returns the guards if all locks are cached and free. If any is not, the other guards are dropped.
#[inline]
fn take_cached(locals: &SetLocks, cache_mode: CacheMode) -> Option<Vec<LockGuard>> {
    locals.iter().map(|(local, mode)| LockGuard::cached(local, *mode, cache_mode)).collect()
}

/// Waits for all locks in the set. Returns `None` if the set dissolved.
async fn wait(locks: &Locks, locals: &SetLocks, cache_mode: CacheMode) -> Result<Option<Vec<LockGuard>>, AcquireError> {
    let _counted = locks.count_waiters(locals.len())?;
    let id = SetId(locks.next_set.fetch_add(1, Ordering::Relaxed));
    let mut queueing = QueuedSet { context: &locks.context, id, waits: Vec::new() };
    queueing.join(locals, cache_mode)?;
    // Wait for all answers concurrently, so that if the server rejects one lock, the error is returned immediately,
    // even if another lock stays in use for a long time.
    match try_join_all(&mut queueing.waits).await {
        Ok(guards) => Ok(Some(guards)),
        Err(error) => error.map_or(Ok(None), Err),
    }
}

/// Dropping this removes the set from all queues.
struct QueuedSet<'a> {
    context: &'a LockContext,
    id: SetId,
    waits: Vec<Waiting>,
}

impl QueuedSet<'_> {
    fn join(&mut self, locals: &SetLocks, cache_mode: CacheMode) -> Result<(), AcquireError> {
        let QueuedSet { context, id, ref mut waits } = *self;
        context.sets.lock().insert(id, Arc::clone(locals));
        let mut caches: Vec<_> = locals.iter().map(|(local, _)| local.lock()).collect();
        // The stage is read while the mutexes are held; see `closing.rs`.
        if let Some(error) = context.shared.ending_error() {
            return Err(error);
        }
        let mut outbox = context.shared.outbox.lock();
        let mut decided = Vec::new();
        for ((local, mode), cache) in locals.iter().zip(&mut caches) {
            let (reply, waiting) = Waiting::prepare(local, cache_mode);
            cache.on_user(cache_mode);
            let (waiter, done) =
                local.decide(context, cache, &mut outbox, |cache, step| cache.join(id, *mode, reply, step));
            waits.push(waiting(waiter));
            decided.push((local, done));
        }
        drop((outbox, caches));
        for (local, done) in decided {
            local.finish_step(context, done, Shared::send);
        }
        Ok(())
    }
}

impl Drop for QueuedSet<'_> {
    fn drop(&mut self) {
        // Do this before the waits end, so that no other thread requests the set.
        self.context.sets.lock().remove(&self.id);
    }
}
