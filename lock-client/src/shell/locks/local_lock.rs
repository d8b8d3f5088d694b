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
use std::sync::atomic::{self, AtomicBool};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, Mode};
use tokio::sync::oneshot;

use crate::core::cache::uses::CacheMode;
use crate::core::cache::{AcquireRefusal, CachedLock, Effect, GuardKey, Step, Upgrade, WaiterId};
use crate::core::outbox::Outbox;
use crate::error::AcquireError;
use crate::shell::hooks::releaser::Flush;
use crate::shell::lease::Lease;
use crate::shell::locks::blocks::Blocks;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::loan::Loan;
use crate::shell::locks::receipt::LatestGrant;
use crate::shell::locks::sets;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicU64, Ordering};
use crate::shell::sync::{Mutex, MutexGuard};
use crate::shell::validity;

/// Answers a waiter. The guard is inside the channel: if the waiter has gone, the guard is dropped
/// and frees the lock.
#[derive(Debug)]
pub struct Reply {
    sender: oneshot::Sender<Result<LockGuard, AcquireError>>,
    cache_mode: CacheMode,
}

impl Reply {
    /// The channel of a waiter whose guard gets this cache mode.
    pub(crate) fn channel(cache_mode: CacheMode) -> (Self, oneshot::Receiver<Result<LockGuard, AcquireError>>) {
        let (sender, receiver) = oneshot::channel();
        (Reply { sender, cache_mode }, receiver)
    }

    /// If the waiter has gone, this drops the answer, and so frees the lock.
    fn send(self, answer: Result<LockGuard, AcquireError>) {
        drop(self.sender.send(answer));
    }
}

/// The result of a step, to be carried out when no mutex is held.
pub(crate) struct Decided {
    effects: Vec<Effect<Reply>>,
    forced: bool,
    unsent: bool,
    wanted: bool,
    revoked: bool,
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
    /// The lock is cached only because it is hot. Also a hint.
    is_hot: AtomicBool,
    /// Greatest fencing token that the program has read. The read comes before the drop of its guard,
    /// so the loan or the mutex orders it before the next use.
    read: atomic::AtomicU64,
    loan: Loan,
    pub(super) blocks: Blocks,
    pub(super) latest_grant: LatestGrant,
    cache: Mutex<CachedLock<Reply>>,
}

impl LocalLock {
    pub(crate) fn new(name: LockName, lease: Arc<Lease>, shared: Weak<Shared>) -> Self {
        let cache = Mutex::new(CachedLock::new(name.clone(), lease.term()));
        let (forced, read) = (AtomicU64::new(0), atomic::AtomicU64::new(0));
        let (is_pinned, is_hot) = (AtomicBool::new(false), AtomicBool::new(false));
        let (loan, blocks, latest_grant) = Default::default();
        LocalLock { name, lease, shared, forced, is_pinned, is_hot, read, loan, blocks, latest_grant, cache }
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
        validity::time_left(&self.lease, Some(guard.term), |_| !self.is_forced(guard.token))
    }

    /// Whether an operator has ended the grant.
    pub(crate) fn is_forced(&self, token: FencingToken) -> bool {
        token.0 <= self.forced.load(Ordering::Acquire)
    }

    /// Like [`LocalLock::valid_for`], and the client keeps the grant for that time (L28).
    pub(crate) fn promise(&self, guard: GuardKey) -> Duration {
        validity::time_left(&self.lease, Some(guard.term), |until_ns| self.lock().promise(guard, until_ns))
    }

    /// How long the revoke hook may write under this grant from now on. Zero if it must stop.
    pub(crate) fn promise_hook(&self, token: FencingToken) -> Duration {
        validity::time_left(&self.lease, None, |until_ns| self.lock().promise_hook(token, until_ns))
    }

    /// The program reads this fencing token (C3).
    #[inline]
    pub(crate) fn on_token_read(&self, token: FencingToken) {
        if !self.is_token_read(token) {
            self.read.fetch_max(token.0, Ordering::Relaxed);
        }
    }

    #[inline]
    fn is_token_read(&self, token: FencingToken) -> bool {
        token.0 <= self.read.load(Ordering::Relaxed)
    }

    /// A guard, if the lock is cached and free.
    #[inline]
    pub(crate) fn start(self: &Arc<Self>, mode: Mode, cache_mode: CacheMode) -> Option<LockGuard> {
        let (term, now_ns) = self.lease.live_term()?;
        let token = self.loan.take(mode, term, now_ns).or_else(|| self.start_in_core(mode, term, now_ns))?;
        let key = GuardKey { token, mode, term };
        // Such a use must not share a token that was read. Its end gives up the grant.
        if matches!(cache_mode, CacheMode::Hot | CacheMode::Never) && self.is_token_read(token) {
            self.end(key, cache_mode);
            return None;
        }
        Some(LockGuard::new(Arc::clone(self), key, cache_mode))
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

    pub(crate) fn is_hot(&self) -> bool {
        self.is_hot.load(Ordering::Relaxed)
    }

    /// A guard was dropped. Returns false if it is certain that no release follows from that.
    #[inline]
    pub(crate) fn end(self: &Arc<Self>, guard: GuardKey, cache_mode: CacheMode) -> bool {
        if self.is_inherited() {
            return false;
        }
        match cache_mode {
            CacheMode::Explicit if self.is_hot.load(Ordering::Relaxed) => self.is_hot.store(false, Ordering::Relaxed),
            CacheMode::Explicit => {}
            CacheMode::Hot if !self.is_token_read(guard.token) => {}
            CacheMode::Hot | CacheMode::Never => {
                self.end_uncached(guard);
                return true;
            }
        }
        // The core must learn of a user whose lease term has ended (L10).
        let needs_core = guard.term < self.lease.lock_term() || !self.loan.give_back(guard);
        if needs_core {
            self.end_in_core(guard, cache_mode);
        }
        self.after_use();
        needs_core
    }

    fn end_in_core(self: &Arc<Self>, guard: GuardKey, cache_mode: CacheMode) {
        let mut cache = self.lock();
        cache.on_user(cache_mode);
        let done = cache.end_cached(guard.term, guard.token);
        if done
            && cache.is_undecided(guard)
            && let Some(shared) = self.shared()
        {
            if shared.keeps(self, &mut cache, guard.token, cache_mode) {
                cache.begin_trial(guard.token);
                self.is_hot.store(cache_mode == CacheMode::Hot, Ordering::Relaxed);
                drop(cache);
                if cache_mode == CacheMode::Hot {
                    shared.on_hot(&self.name, guard.token);
                }
                return;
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
    fn end_uncached(self: &Arc<Self>, guard: GuardKey) {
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
            None => {
                cache.on_user(reply.cache_mode);
                Ok(cache.wait(mode, reply, step))
            }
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
        let was_queued = cache.queued();
        let result = decide(cache, &mut Step { now_ns, live, outbox, effects: &mut effects });
        cache.report_queued(was_queued, &mut outbox.queued);
        // Guards must see the forced end before the client can send the release that confirms it.
        let forced = cache.forced().0 > self.forced.load(Ordering::Relaxed);
        if forced {
            self.forced.store(cache.forced().0, Ordering::Release);
        }
        let (unsent, wanted, revoked) = (outbox.has_unsent(), cache.is_wanted(), cache.is_revoked_under_readers());
        let (stale_until_ns, trial) = (cache.stale_until_ns(), cache.take_trial_result());
        (result, Decided { effects, forced, unsent, wanted, revoked, stale_until_ns, trial })
    }

    /// Carries out a decision. The caller holds no mutex.
    pub(crate) fn after(self: &Arc<Self>, shared: &Shared, done: Decided) {
        if done.unsent {
            shared.signals.work.notify_one();
        }
        if done.forced {
            self.lease.changed.notify_waiters();
        }
        if done.revoked {
            shared.on_revoked(&self.name);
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
        cache.on_token_read(FencingToken(self.read.load(Ordering::Relaxed)));
        let term = self.lease.lock_term();
        if cache.term() < term {
            // Users that only call `is_valid` also get the time that the lease had left.
            cache.keep_until(self.lease.lapsed_deadline_ns());
            cache.suspend(term);
        }
        // No block is lost in the first term.
        if term > 0 {
            cache.set_lost_block(self.blocks.kept_before(term));
        }
        cache
    }

    fn carry_out(self: &Arc<Self>, shared: &Shared, effect: Effect<Reply>) {
        match effect {
            Effect::Serve { waiter, guard } => {
                shared.on_token(guard.token);
                let guard = LockGuard::new(Arc::clone(self), guard, waiter.cache_mode);
                waiter.send(Ok(guard));
            }
            Effect::Refuse { waiter, refusal } => waiter.send(Err(refusal.into())),
            Effect::Ready { set } => sets::on_ready(shared, set),
            // The waiter notices that the channel is closed.
            Effect::Dissolve { waiter } => drop(waiter),
            Effect::End { waiter } => waiter.send(Err(shared.ending().unwrap_or(AcquireError::Closed))),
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
