//! Lock sets: several locks that a user acquires in one step.
//!
//! Two steps concern all locks of a set at once: the set joins their queues, and it asks for all of
//! them. Both hold the mutexes of all these locks, taken in the order of names. See
//! `core/cache/sets.rs` for the reasons.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use lock_protocol::{Command, LockSet, Mode};
use tokio::sync::oneshot::Receiver;

use crate::core::cache::uses::CacheMode;
use crate::core::cache::{SetId, WaiterId};
use crate::error::AcquireError;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::{LocalLock, Reply};
use crate::shell::shared::Shared;
use crate::shell::sync::Mutex;

/// The locks of a set, by name.
pub(crate) type Cells = Arc<[(Arc<LocalLock>, Mode)]>;
type LockReply = Receiver<Result<LockGuard, AcquireError>>;

/// The sets that users wait for.
#[derive(Debug)]
pub(crate) struct Sets(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    next: u64,
    locals: BTreeMap<SetId, Cells>,
}

impl Default for Sets {
    fn default() -> Self {
        Sets(Mutex::new(Waiting::default()))
    }
}

/// Acquires all of these locks. Returns the guards in the same order.
pub(crate) async fn acquire_all(
    shared: &Shared,
    locals: Cells,
    cache_mode: CacheMode,
) -> Result<Vec<LockGuard>, AcquireError> {
    loop {
        // If one of them is not free, the guards of the others are dropped.
        if let Some(guards) =
            locals.iter().map(|(local, mode)| local.start(*mode, cache_mode)).collect::<Option<Vec<_>>>()
            && guards.iter().all(LockGuard::is_valid)
        {
            return Ok(guards);
        }
        if let Some(guards) = wait(shared, &locals, cache_mode).await?
            && guards.iter().all(LockGuard::is_valid)
        {
            return Ok(guards);
        }
        // The lease ran out, or an operator ended a grant. A set is acquired as a whole, so it
        // starts again.
        if let Some(error) = shared.ending() {
            return Err(error);
        }
    }
}

/// Waits for all locks of the set. Returns `None` if the set dissolved.
async fn wait(shared: &Shared, locals: &Cells, cache_mode: CacheMode) -> Result<Option<Vec<LockGuard>>, AcquireError> {
    let mut queueing = Queueing { shared, locals: Arc::clone(locals), id: None, waiters: Vec::new(), entered: 0 };
    // Waits for all answers at the same time. So if the server refuses one lock, the error is
    // returned at once, even if another lock stays in use for a long time.
    let answers = queueing.join(cache_mode)?.into_iter();
    let answers = answers.map(|answer| async { answer.await.map_err(|_| None)?.map_err(Some) });
    match try_join_all(answers).await {
        Ok(guards) => Ok(Some(guards)),
        Err(Some(error)) => Err(error),
        Err(None) => Ok(None),
    }
}

/// Its drop removes the set from all queues. A guard that was granted in the same moment is inside
/// a channel, and is dropped with it.
struct Queueing<'a> {
    shared: &'a Shared,
    locals: Cells,
    id: Option<SetId>,
    waiters: Vec<WaiterId>,
    entered: usize,
}

impl Queueing<'_> {
    fn join(&mut self, cache_mode: CacheMode) -> Result<Vec<LockReply>, AcquireError> {
        for _ in self.locals.iter() {
            self.shared.enter()?;
            self.entered += 1;
        }
        let id = {
            let mut sets = self.shared.sets.0.lock();
            let id = SetId(sets.next);
            sets.next += 1;
            sets.locals.insert(id, Arc::clone(&self.locals));
            id
        };
        self.id = Some(id);
        let mut answers = Vec::new();
        let mut decided = Vec::new();
        {
            let mut caches: Vec<_> = self.locals.iter().map(|(local, _)| local.lock()).collect();
            // Read while the mutexes are held, see [`LocalLock::wait`].
            if let Some(error) = self.shared.ending() {
                return Err(error);
            }
            let mut outbox = self.shared.outbox.lock();
            for ((local, mode), cache) in self.locals.iter().zip(&mut caches) {
                let (reply, answer) = Reply::channel(cache_mode);
                cache.on_user(cache_mode);
                answers.push(answer);
                let (waiter, done) = local.decide(cache, &mut outbox, |cache, step| cache.join(id, *mode, reply, step));
                self.waiters.push(waiter);
                decided.push(done);
            }
        }
        for ((local, _), done) in self.locals.iter().zip(decided) {
            local.after(self.shared, done);
        }
        Ok(answers)
    }
}

impl Drop for Queueing<'_> {
    fn drop(&mut self) {
        // This comes first, so that no other thread requests the set.
        if let Some(id) = self.id {
            self.shared.sets.0.lock().locals.remove(&id);
        }
        for ((local, _), waiter) in self.locals.iter().zip(&self.waiters) {
            local.leave(*waiter);
        }
        for _ in 0..self.entered {
            self.shared.leave();
        }
    }
}

/// The set is first in the queue of one of its locks. If it is first in the queues of all its
/// locks, this requests the set.
pub(crate) fn on_ready(shared: &Shared, id: SetId) {
    let Some(locals) = shared.sets.0.lock().locals.get(&id).cloned() else { return };
    {
        let mut caches: Vec<_> = locals.iter().map(|(local, _)| local.lock()).collect();
        if !caches.iter().all(|cache| cache.is_gathered(id)) {
            return;
        }
        let locks = locals.iter().map(|(local, mode)| (local.name().clone(), *mode));
        let set = LockSet::new(locks).expect("the locals were made from a set");
        let number = shared.outbox.lock().send(Command::AcquireAll { set });
        caches.iter_mut().for_each(|cache| cache.asked(id, number));
    }
    shared.signals.work.notify_one();
}
