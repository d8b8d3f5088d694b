//! A lock with its mutex, as the threads of a program use it.
//!
//! [`LocalLock::start`] and [`LocalLock::end`] are the fast path for a lock that is cached and
//! free. They read one clock and allocate nothing. If the lock has one user at a time, they use its
//! [`Loan`] instead of its mutex. Everything else is a *step*: the core decides while the mutex is
//! held, and its effects are carried out after that. So no waker and no hook runs while a mutex is
//! held.
//!
//! Mutexes are taken in this order: locks by name, then the outbox.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, Mode};
use tokio::sync::oneshot;

use crate::core::cache::{AcquireRefusal, CachedLock, Effect, GuardKey, Step, Upgrade, WaiterId};
use crate::core::outbox::Outbox;
use crate::error::AcquireError;
use crate::shell::hooks::releaser::Flush;
use crate::shell::lease::Lease;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::loan::Loan;
use crate::shell::locks::sets;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicU64, Ordering};
use crate::shell::sync::{Mutex, MutexGuard};

/// Answers a waiter. The guard is inside the channel: if the waiter has gone, the guard is dropped
/// and frees the lock.
pub(crate) type Reply = oneshot::Sender<Result<LockGuard, AcquireError>>;

/// The result of a step, to be carried out when no mutex is held.
pub(crate) struct Decided {
    effects: Vec<Effect<Reply>>,
    forced: bool,
    unsent: bool,
    wanted: bool,
    queued: bool,
    stale_until_ns: Option<u64>,
    trial: Option<bool>,
}

/// A lock that the client knows.
pub(crate) struct LocalLock {
    name: LockName,
    lease: Arc<Lease>,
    /// Weak, because the client owns its locks.
    shared: Weak<Shared>,
    /// A copy of [`CachedLock::forced`] for the guards.
    forced: AtomicU64,
    /// Only a hint, so it needs no scheduling point in the thread tests.
    is_pinned: AtomicBool,
    loan: Loan,
    cache: Mutex<CachedLock<Reply>>,
}

impl LocalLock {
    pub(crate) fn new(name: LockName, lease: Arc<Lease>, shared: Weak<Shared>) -> Self {
        let cache = Mutex::new(CachedLock::new(name.clone(), lease.term()));
        let (forced, is_pinned) = (AtomicU64::new(0), AtomicBool::new(false));
        LocalLock { name, lease, shared, forced, is_pinned, loan: Loan::default(), cache }
    }

    pub(crate) fn name(&self) -> &LockName {
        &self.name
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Whether the current process has inherited the lock through a fork.
    #[inline]
    pub(crate) fn is_inherited(&self) -> bool {
        self.lease.origin.is_forked()
    }

    /// How long the guard is valid from now on. Zero if it is invalid.
    pub(crate) fn valid_for(&self, guard: GuardKey) -> Duration {
        if guard.token.0 <= self.forced.load(Ordering::Acquire) {
            return Duration::ZERO;
        }
        self.lease.valid_for(guard.term)
    }

    /// Like [`LocalLock::valid_for`], and the client keeps the grant for that time (L28).
    pub(crate) fn promise(&self, guard: GuardKey) -> Duration {
        self.promise_with(|cache, until_ns| guard.term == self.lease.term() && cache.promise(guard, until_ns))
    }

    /// How long the revoke hook may write under this grant from now on. Zero if it must stop.
    pub(crate) fn promise_hook(&self, token: FencingToken) -> Duration {
        self.promise_with(|cache, until_ns| cache.promise_hook(token, until_ns))
    }

    /// The core records the promise under its mutex. So it either knows the promise when the guard
    /// dies, or it refuses the promise.
    fn promise_with(&self, record: impl FnOnce(&mut CachedLock<Reply>, u64) -> bool) -> Duration {
        let (left, until_ns) = self.lease.left_and_deadline();
        if !left.is_zero() && record(&mut self.lock(), until_ns) { left } else { Duration::ZERO }
    }

    /// A guard, if the lock is cached and free.
    #[inline]
    pub(crate) fn start(self: &Arc<Self>, mode: Mode) -> Option<LockGuard> {
        let (term, now_ns) = self.lease.live_term()?;
        let token = self.loan.take(mode, term, now_ns).or_else(|| self.start_in_core(mode, term, now_ns))?;
        Some(LockGuard::new(Arc::clone(self), GuardKey { token, mode, term }))
    }

    fn start_in_core(&self, mode: Mode, term: u64, now_ns: u64) -> Option<FencingToken> {
        let mut cache = self.lock();
        let (token, trial) = (cache.start_cached(mode, term, now_ns), cache.take_trial_result());
        drop(cache);
        if let Some(is_won) = trial
            && let Some(shared) = self.shared()
        {
            shared.cache_policy.on_trial_ended(is_won);
        }
        token
    }

    /// The program asks for this lock in the cache, so the client always keeps it there.
    #[inline]
    pub(crate) fn pin(&self) {
        if !self.is_pinned() {
            self.is_pinned.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::Relaxed)
    }

    /// A guard was dropped.
    #[inline]
    pub(crate) fn end(self: &Arc<Self>, guard: GuardKey) {
        if self.is_inherited() {
            return;
        }
        // The core must learn of a user whose lease term has ended (L10).
        if guard.term < self.lease.lock_term() || !self.loan.give_back(guard) {
            self.end_in_core(guard);
        }
        self.after_use();
    }

    fn end_in_core(self: &Arc<Self>, guard: GuardKey) {
        let mut cache = self.lock();
        let done = cache.end_cached(guard.term, guard.token);
        if done
            && cache.is_undecided(guard)
            && let Some(shared) = self.shared()
        {
            if shared.keeps(guard.token, cache.has_won_trial() || self.is_pinned()) {
                cache.begin_trial(guard.token);
                return drop(cache);
            }
            let (_, decided) = self.decide(&mut cache, &mut shared.outbox.lock(), CachedLock::give_up);
            drop(cache);
            return self.after(&shared, decided);
        }
        if let Some(grant) = cache.lendable() {
            self.loan.lend(grant);
        }
        drop(cache);
        if !done && let Some(shared) = self.shared() {
            self.step(&shared, CachedLock::settle);
        }
    }

    /// Ends a use like [`LocalLock::end`], but does not keep the lock cached.
    pub(crate) fn end_uncached(self: &Arc<Self>, guard: GuardKey) {
        if let Some(shared) = self.shared() {
            self.step(&shared, |cache, step| cache.end_uncached(guard.term, guard.token, step));
        }
        self.after_use();
    }

    /// The program publishes a value with this grant, so the client releases the grant after its
    /// last use (L27).
    pub(crate) fn on_published(&self, guard: GuardKey) {
        self.lock().on_published(guard.token);
    }

    /// The session's state. `None` if it was dropped or belongs to another process.
    pub(crate) fn shared(&self) -> Option<Arc<Shared>> {
        if self.is_inherited() { None } else { self.shared.upgrade() }
    }

    /// To be called when a local user has stopped. If the client has no handles, its session may
    /// end now.
    #[inline]
    fn after_use(&self) {
        if self.lease.is_orphaned()
            && let Some(shared) = self.shared()
        {
            shared.on_unused_lock();
        }
    }

    /// Turns an exclusive guard into a shared one.
    pub(crate) fn downgrade(self: &Arc<Self>, guard: GuardKey) -> GuardKey {
        match self.shared() {
            Some(shared) => self.step(&shared, |cache, step| cache.downgrade(guard, step)),
            None => GuardKey { mode: Mode::Shared, ..guard },
        }
    }

    /// Turns a shared guard into an exclusive one. If the server must be asked, `reply` gets the
    /// guard.
    pub(crate) fn upgrade(self: &Arc<Self>, guard: GuardKey, reply: Reply) -> Upgrade {
        let Some(shared) = self.shared() else { return Upgrade::Refused };
        self.step(&shared, |cache, step| match shared.ending() {
            Some(_) => Upgrade::Refused,
            None => cache.upgrade(guard, reply, step),
        })
    }

    /// Adds a waiter, which is answered through `reply`.
    pub(crate) fn wait(self: &Arc<Self>, mode: Mode, reply: Reply) -> Result<WaiterId, AcquireError> {
        let Some(shared) = self.shared() else { return Err(AcquireError::Closed) };
        // The stage is read while the mutex is held. The end of a session sets the stage first and
        // then visits every lock, so it finds this waiter, or the waiter sees the stage.
        self.step(&shared, |cache, step| match shared.ending() {
            Some(error) => Err(error),
            None => Ok(cache.wait(mode, reply, step)),
        })
    }

    /// Removes a waiter that has not been answered.
    pub(crate) fn leave(self: &Arc<Self>, waiter: WaiterId) {
        if let Some(shared) = self.shared() {
            self.step(&shared, |cache, step| cache.leave(waiter, step));
        }
        self.after_use();
    }

    pub(crate) fn on_flushed(self: &Arc<Self>, shared: &Shared, token: FencingToken) {
        self.step(shared, |cache, step| cache.on_flushed(token, step));
    }

    /// Reads the core.
    pub(crate) fn look<R>(&self, at: impl FnOnce(&CachedLock<Reply>) -> R) -> R {
        at(&self.lock())
    }

    /// Lets the core decide, and carries out its effects.
    pub(crate) fn step<R>(
        self: &Arc<Self>,
        shared: &Shared,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> R {
        let (result, done) = {
            let mut cache = self.lock();
            self.decide(&mut cache, &mut shared.outbox.lock(), decide)
        };
        self.after(shared, done);
        result
    }

    /// Lets the core decide. The caller holds both mutexes, and calls [`LocalLock::after`] when it
    /// has released them.
    pub(crate) fn decide<R>(
        &self,
        cache: &mut CachedLock<Reply>,
        outbox: &mut Outbox,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> (R, Decided) {
        let mut effects = Vec::new();
        let live = self.lease.live_term().is_some_and(|(term, _)| term == cache.term());
        let now_ns = self.lease.clock.boot_ns();
        let result = decide(cache, &mut Step { now_ns, live, outbox, effects: &mut effects });
        // Guards must see the forced end before the client can send the release that confirms it.
        let forced = cache.forced().0 > self.forced.load(Ordering::Relaxed);
        if forced {
            self.forced.store(cache.forced().0, Ordering::Release);
        }
        let (unsent, wanted, queued) = (outbox.has_unsent(), cache.is_wanted(), cache.queued().is_some());
        let (stale_until_ns, trial) = (cache.stale_until_ns(), cache.take_trial_result());
        (result, Decided { effects, forced, unsent, wanted, queued, stale_until_ns, trial })
    }

    /// Carries out a decision. The caller holds no mutex.
    pub(crate) fn after(self: &Arc<Self>, shared: &Shared, done: Decided) {
        if done.unsent {
            shared.signals.work.notify_one();
        }
        if done.forced {
            self.lease.changed.notify_waiters();
        }
        if done.queued {
            shared.on_queued(&self.name);
        }
        if let Some(until_ns) = done.stale_until_ns {
            shared.on_stale(until_ns);
        }
        if let Some(is_won) = done.trial {
            shared.cache_policy.on_trial_ended(is_won);
        }
        shared.signals.stepped.notify_waiters();
        if !done.wanted && self.lease.is_orphaned() {
            self.lease.changed.notify_waiters();
        }
        for effect in done.effects {
            self.carry_out(shared, effect);
        }
    }

    /// Locks the mutex of the core, and recalls the loan. If the lease term has ended, this then tells
    /// the core. So the client need not visit every lock when the lease ends. To prevent deadlocks, a
    /// caller that locks several cores locks them in the order of their names.
    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, CachedLock<Reply>> {
        let mut cache = self.cache.lock();
        if let Some((user, used_ns)) = self.loan.recall() {
            cache.on_recalled(user, used_ns);
        }
        let term = self.lease.lock_term();
        if cache.term() < term {
            // Users that only call `is_valid` also get the time that the lease had left.
            cache.keep_until(self.lease.lapsed_deadline_ns());
            cache.suspend(term);
        }
        cache
    }

    fn carry_out(self: &Arc<Self>, shared: &Shared, effect: Effect<Reply>) {
        match effect {
            // If the waiter has gone, `send` returns the guard, and its drop frees the lock.
            Effect::Serve { waiter, guard } => drop(waiter.send(Ok(LockGuard::new(Arc::clone(self), guard)))),
            Effect::Refuse { waiter, refusal } => drop(waiter.send(Err(refusal.into()))),
            Effect::Ready { set } => sets::on_ready(shared, set),
            // The waiter notices that the channel is closed.
            Effect::Dissolve { waiter } => drop(waiter),
            Effect::End { waiter } => drop(waiter.send(Err(shared.ending().unwrap_or(AcquireError::Closed)))),
            Effect::Flush { from, to, token } => {
                let flush = Flush { local: Arc::clone(self), from, to, token };
                if let Err(flush) = shared.releaser.flush(flush) {
                    // The program has no revoke hook.
                    self.on_flushed(shared, flush.token);
                }
            }
        }
    }
}

impl From<AcquireRefusal> for AcquireError {
    fn from(refusal: AcquireRefusal) -> Self {
        match refusal {
            AcquireRefusal::Limit(limit) => AcquireError::Limit(limit),
            AcquireRefusal::Denied(reason) => AcquireError::Denied(reason),
        }
    }
}

impl fmt::Debug for LocalLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalLock").field("name", &self.name).finish_non_exhaustive()
    }
}
