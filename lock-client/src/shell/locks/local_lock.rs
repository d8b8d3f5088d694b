//! A lock with its mutex, as an application's threads use it.
//!
//! [`LocalLock::start`] and [`LocalLock::end`] are the fast path for a lock that is cached and free. They read one
//! clock and allocate nothing. If the lock has one user at a time, they use its [`Loan`] instead of its mutex.
//! Everything else is a *step*: the core decides while the mutex is held, and its effects are carried out afterwards,
//! so that no waker or hook runs while a mutex is held.
//!
//! The *loan* is a cached grant that one user can take and give back with atomic operations. Locking the mutex
//! *recalls* it. A *trial* caches a grant to see whether that pays off, and is won if a local user needs the grant
//! again.
//!
//! Mutexes are taken in this order: locks by name, then the outbox.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{self, AtomicBool};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use lock_protocol::{Command, FencingToken, LockName, LockSet, Mode};
use tokio::sync::oneshot;

use crate::core::cache::acquisitions::{CacheMode, HOT_IDLE_NS};
use crate::core::cache::{AcquireRefusal, CachedLock, Effect, GuardKey, SetId, Step};
use crate::core::outbox::Outbox;
use crate::error::AcquireError;
use crate::shell::drop_wait::DropWait;
use crate::shell::lease::Lease;
use crate::shell::locks::acquisitions::Acquisitions;
use crate::shell::locks::caching::{CachePolicy, EndedAcquisition};
use crate::shell::locks::first_question::FirstQuestions;
use crate::shell::locks::loan::Loan;
use crate::shell::locks::wins::Wins;
use crate::shell::shared::Shared;
use crate::shell::sync::atomic::{AtomicU64, Ordering};
use crate::shell::sync::{Mutex, MutexGuard, Notify};
use crate::shell::validity;

/// The state shared by one session's locks.
pub(crate) struct LockContext {
    pub(super) shared: Arc<Shared>,
    pub(super) policy: CachePolicy,
    /// The sets that users are waiting for.
    pub(super) sets: Mutex<BTreeMap<SetId, SetLocks>>,
    /// The next renewal checks whether the revokes for these locks still apply.
    pub(super) revoked: Mutex<BTreeSet<LockName>>,
    /// Notified after each step, which may have finished a flush or shown that a lock is in use.
    pub(crate) stepped: Notify,
    /// Passes a lock to the application's revoke hook.
    pub(crate) revoke_hook: OnceLock<Box<dyn Fn(Flush) + Send + Sync>>,
    pub(super) has_recovery_hook: bool,
    pub(crate) drop_wait: DropWait,
}

/// The locks of a set, by name.
pub(crate) type SetLocks = Arc<[(Arc<LocalLock>, Mode)]>;

impl LockContext {
    pub(crate) fn has_revoke_hook(&self) -> bool {
        self.revoke_hook.get().is_some()
    }

    /// Called when the set is first in the queue of one of its locks. If it is first in all of their queues, this
    /// requests the set.
    fn on_ready(&self, id: SetId) {
        let Some(locals) = self.sets.lock().get(&id).cloned() else { return };
        {
            let mut caches: Vec<_> = locals.iter().map(|(local, _)| local.lock()).collect();
            if !caches.iter().all(|cache| cache.is_gathered(id)) {
                return;
            }
            let locks = locals.iter().map(|(local, mode)| (local.name().clone(), *mode));
            let set = LockSet::new(locks).expect("the locals were made from a set");
            let number = self.shared.outbox.lock().send(Command::AcquireAll { set });
            for cache in &mut caches {
                cache.asked(id, number);
            }
        }
        self.shared.send();
    }
}

/// A lock that needs its revoke hook.
#[derive(Debug)]
pub(crate) struct Flush {
    pub(crate) local: Arc<LocalLock>,
    pub(crate) from: Mode,
    pub(crate) to: Option<Mode>,
    pub(crate) token: FencingToken,
}

impl Flush {
    /// Whether the grant was forcibly released or ended with its session, in which case its hook must not run.
    pub(crate) fn is_moot(&self) -> bool {
        !self.local.inspect(|cache| cache.is_to_flush(self.token))
    }

    /// Resolves once the hook must no longer run.
    pub(crate) async fn until_obsolete(&self) {
        self.local.lease().until(|| self.is_moot()).await;
    }

    /// Reports that the hook has finished, so the server may grant the lock to another client.
    pub(crate) fn end(self) {
        self.local.step(|cache, step| cache.on_flushed(self.token, step));
    }
}

/// Answers a waiter.
#[derive(Debug)]
pub struct Reply {
    pub(super) sender: oneshot::Sender<Result<GuardKey, AcquireError>>,
    pub(super) cache_mode: CacheMode,
}

/// Who sends a step's requests: [`Shared::send`] or [`Shared::wake_clerk`].
type SendFn = fn(&Shared);

/// The result of a step, to be carried out once no mutex is held.
pub(crate) struct StepResult {
    effects: Vec<Effect<Reply>>,
    /// The step has learned that an operator has ended a grant.
    forced: bool,
    /// The outbox has requests that can be sent.
    has_unsent: bool,
    /// A local user holds the lock or is waiting for it.
    is_wanted: bool,
    /// A revoke keeps new shared users from joining the current ones.
    revoked: bool,
    /// The boot time until which users with invalid guards may rely on the grant, in ns. The lock needs a step at that
    /// time (L28).
    stale_until_ns: Option<u64>,
    /// Whether caching the lock has paid off, if the step revealed that.
    trial_result: Option<bool>,
}

/// A lock that the client knows about.
pub(crate) struct LocalLock {
    name: LockName,
    /// Hash of the name in the session's table.
    pub(super) name_hash: u64,
    lease: Arc<Lease>,
    /// Weak, so that a guard keeps no descriptor of a closed client open.
    context: Weak<LockContext>,
    /// A copy of [`CachedLock::highest_forced_token`] for the guards.
    highest_forced_token: AtomicU64,
    /// Only a hint, so it needs no scheduling point in the thread tests.
    is_pinned: AtomicBool,
    /// The lock is cached only because it is hot. Also a hint.
    is_hot: AtomicBool,
    /// The highest fencing token that the application has read. The read happens before its guard is dropped, so the
    /// loan or the mutex orders it before the next acquisition.
    highest_read_token: atomic::AtomicU64,
    /// Number of [`Unused`](super::unused::Unused) marks.
    pub(super) unused_guards: atomic::AtomicU32,
    pub(super) first_questions: FirstQuestions,
    pub(super) wins: Wins,
    loan: Loan,
    pub(super) acquisitions: Acquisitions,
    cache: Mutex<CachedLock<Reply>>,
}

impl LocalLock {
    pub(crate) fn new(name: LockName, name_hash: u64, lease: Arc<Lease>, context: Weak<LockContext>) -> Self {
        let cache = Mutex::new(CachedLock::new(name.clone(), lease.term()));
        let forced = AtomicU64::new(0);
        let read = atomic::AtomicU64::new(0);
        let is_pinned = AtomicBool::new(false);
        let is_hot = AtomicBool::new(false);
        LocalLock {
            name,
            name_hash,
            lease,
            context,
            highest_forced_token: forced,
            is_pinned,
            is_hot,
            highest_read_token: read,
            unused_guards: atomic::AtomicU32::default(),
            first_questions: FirstQuestions::default(),
            wins: Wins::default(),
            loan: Loan::default(),
            acquisitions: Acquisitions::default(),
            cache,
        }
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

    /// How much longer the guard is valid, or zero if it is invalid.
    pub(crate) fn valid_for(&self, guard: GuardKey) -> Duration {
        validity::time_left(&self.lease, Some((guard.term, guard.grace)), |_| !self.is_forced(guard.token))
    }

    /// Whether an operator has ended the grant.
    pub(crate) fn is_forced(&self, token: FencingToken) -> bool {
        token.0 <= self.highest_forced_token.load(Ordering::Acquire)
    }

    /// Like [`LocalLock::valid_for`], but also makes the client keep the grant for that long (L28).
    pub(crate) fn guarantee(&self, guard: GuardKey) -> Duration {
        validity::time_left(&self.lease, Some((guard.term, guard.grace)), |until_ns| {
            self.lock().guarantee(guard, until_ns)
        })
    }

    /// How much longer the revoke hook may write under this grant, or zero if it must stop.
    pub(crate) fn guarantee_hook(&self, token: FencingToken) -> Duration {
        validity::time_left(&self.lease, None, |until_ns| self.lock().guarantee_hook(token, until_ns))
    }

    /// Records that the application is reading this fencing token (C3).
    #[inline]
    pub(crate) fn on_token_read(&self, token: FencingToken) {
        if !self.is_token_read(token) {
            self.highest_read_token.fetch_max(token.0, Ordering::Relaxed);
        }
    }

    #[inline]
    fn is_token_read(&self, token: FencingToken) -> bool {
        token.0 <= self.highest_read_token.load(Ordering::Relaxed)
    }

    /// Begins an acquisition, if the lock is cached and free.
    #[inline]
    pub(super) fn start(self: &Arc<Self>, mode: Mode, cache_mode: CacheMode) -> Option<GuardKey> {
        let (term, now_ns) = self.lease.live_term()?;
        let token = self.loan.take(mode, term, now_ns).or_else(|| self.start_in_core(mode, term, now_ns))?;
        let key = GuardKey::new(token, mode, term);
        // Such an acquisition must not share a token that has been read. Ending it gives up the grant.
        if matches!(cache_mode, CacheMode::Hot | CacheMode::Never) && self.is_token_read(token) {
            self.end(key, cache_mode, Shared::send);
            return None;
        }
        Some(key)
    }

    fn start_in_core(&self, mode: Mode, term: u64, now_ns: u64) -> Option<FencingToken> {
        let mut cache = self.lock();
        let token = cache.start_cached(mode, term, now_ns);
        let trial = cache.take_trial_result();
        drop(cache);
        if let Some(is_won) = trial
            && let Some(context) = self.context()
        {
            context.policy.on_trial_ended(is_won);
        }
        token
    }

    /// Makes the client always cache this lock, because the application has asked for it from the cache.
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

    /// Handles a dropped guard. Returns false if it is certain that no release will follow.
    #[inline]
    pub(crate) fn end(self: &Arc<Self>, guard: GuardKey, cache_mode: CacheMode, send: SendFn) -> bool {
        if self.is_inherited() {
            return false;
        }
        match cache_mode {
            // After an acquisition with explicit caching, the lock is not cached merely because it is hot.
            CacheMode::Explicit if self.is_hot.load(Ordering::Relaxed) => self.is_hot.store(false, Ordering::Relaxed),
            CacheMode::Explicit => {}
            CacheMode::Hot if !self.is_token_read(guard.token) => {}
            // Either the user wants no caching, or its token was read and the next acquisition needs a new one (C3).
            CacheMode::Hot | CacheMode::Never => {
                self.step_with(send, |cache, step| {
                    let term = cache.end_grace(guard);
                    cache.end_uncached(term, guard.token, step);
                });
                self.after_acquisition();
                return true;
            }
        }

        // Giving the loan back ends the acquisition without the mutex. That fails if the user has no loan, or if the
        // loan was recalled. The core must also learn about a user whose lease term has ended (L10).
        let needs_core = guard.term < self.lease.lock_term() || !self.loan.give_back(guard);
        let may_release = needs_core && self.end_in_core(guard, cache_mode, send);
        self.after_acquisition();
        may_release
    }

    /// Ends an acquisition under the mutex. Returns true if a release may follow, and false if the session keeps the
    /// lock. In the latter case, the caller does not check for a release, because that would lock the mutex and so
    /// recall the loan.
    fn end_in_core(self: &Arc<Self>, guard: GuardKey, cache_mode: CacheMode, send: SendFn) -> bool {
        let mut cache = self.lock();
        cache.on_user(cache_mode);
        let term = cache.end_grace(guard);
        let is_settled = cache.end_cached(term, guard.token);

        // The client decides whether to cache a grant when that grant first becomes idle.
        if is_settled
            && cache.is_undecided(guard)
            && let Some(context) = self.context()
        {
            return self.keep_or_release(&context, cache, guard.token, cache_mode, send);
        }

        // With the loan, the next acquisition needs no mutex.
        if let Some(grant) = cache.lendable_grant() {
            self.loan.lend(grant);
        }
        drop(cache);

        if !is_settled {
            self.step(CachedLock::settle);
        }
        !is_settled
    }

    /// Keeps an idle grant cached or gives it up, as the policy decides. Returns true if it gives the grant up. The
    /// mutex is unlocked before waking the clerk or carrying out effects.
    fn keep_or_release(
        self: &Arc<Self>,
        context: &LockContext,
        mut cache: MutexGuard<'_, CachedLock<Reply>>,
        token: FencingToken,
        cache_mode: CacheMode,
        send: SendFn,
    ) -> bool {
        let now_ns = self.lease.clock.boot_ns();
        let ended =
            EndedAcquisition { name_hash: self.name_hash, token, cache_mode, is_pinned: self.is_pinned(), now_ns };
        let has_hook = context.has_recovery_hook || context.has_revoke_hook();
        let keeps = context.policy.should_keep(&mut cache, ended, has_hook);
        if !keeps {
            let (_, decided) = self.decide(context, &mut cache, &mut context.shared.outbox.lock(), CachedLock::give_up);
            drop(cache);
            self.finish_step(context, decided, send);
            return true;
        }

        // The trial shows the policy whether a local user needs the lock again before the client gives it back.
        cache.begin_trial(token);
        let is_hot = cache_mode == CacheMode::Hot;
        self.is_hot.store(is_hot, Ordering::Relaxed);
        let is_first_cached = context.policy.recount(&mut cache);
        drop(cache);

        // The clerk releases a hot lock once it has gone cold, and sends probes while a lock is cached.
        let mut is_earliest_check = false;
        if is_hot {
            let cold_ns = now_ns.saturating_add(HOT_IDLE_NS);
            is_earliest_check = context.policy.schedule_check(cold_ns, self.name.clone(), token);
        }
        if is_earliest_check || is_first_cached {
            context.shared.wake_clerk();
        }
        false
    }

    /// The session's state. `None` if it was dropped or belongs to another process.
    pub(crate) fn shared(&self) -> Option<Arc<Shared>> {
        self.context().map(|context| Arc::clone(&context.shared))
    }

    pub(super) fn context(&self) -> Option<Arc<LockContext>> {
        if self.is_inherited() { None } else { self.context.upgrade() }
    }

    /// Must be called when a local user has finished. If the client has no handles left, its session may now end.
    #[inline]
    pub(super) fn after_acquisition(&self) {
        if self.lease.is_orphaned()
            && let Some(context) = self.context()
        {
            self.lease.changed.notify_waiters();
            context.drop_wait.wait();
        }
    }

    /// See [`CachedLock::end_grant`].
    pub(crate) fn end_grant(self: &Arc<Self>, token: FencingToken, is_last: impl Fn() -> bool) -> bool {
        self.step(|cache, step| cache.end_grant(token, &is_last, step)).unwrap_or_else(is_last)
    }

    /// Whether the application has a valid guard that conflicts with this mode (L45).
    pub(super) fn is_in_use_against(&self, mode: Mode) -> bool {
        let cache = self.lock();
        let live_term = self.lease.live_term().map(|(term, _)| term);
        cache.has_conflicting_valid_user(mode, live_term) && self.unused_guards.load(Ordering::SeqCst) == 0
    }

    /// Reads the core's state.
    pub(crate) fn inspect<R>(&self, at: impl FnOnce(&CachedLock<Reply>) -> R) -> R {
        at(&self.lock())
    }

    /// Lets the core decide, and carries out its effects. Returns `None` if [`LocalLock::shared`] does.
    pub(crate) fn step<R>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> Option<R> {
        self.step_with(Shared::send, decide)
    }

    fn step_with<R>(
        self: &Arc<Self>,
        send: SendFn,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> Option<R> {
        let context = self.context()?;
        let (result, done) = {
            let mut cache = self.lock();
            self.decide(&context, &mut cache, &mut context.shared.outbox.lock(), decide)
        };
        self.finish_step(&context, done, send);
        Some(result)
    }

    /// Lets the core decide. The caller holds both mutexes, and calls [`LocalLock::finish_step`] once it has released
    /// them.
    pub(crate) fn decide<R>(
        &self,
        context: &LockContext,
        cache: &mut CachedLock<Reply>,
        outbox: &mut Outbox,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> (R, StepResult) {
        let mut effects = Vec::new();
        let (live, now_ns) = match self.lease.live_term() {
            Some((term, now_ns)) => (term == cache.term(), now_ns),
            None => (false, self.lease.clock.boot_ns()),
        };
        let was_queued = cache.queued();
        let step = &mut Step { now_ns, live, outbox, effects: &mut effects };
        let result = decide(cache, step);
        // Without a hook, a flush has nothing to wait for.
        while !context.has_revoke_hook()
            && let Some(at) = step.effects.iter().position(|effect| matches!(effect, Effect::Flush { .. }))
            && let Effect::Flush { token, .. } = step.effects.remove(at)
        {
            cache.on_flushed(token, step);
        }
        cache.report_queued(was_queued, &mut outbox.queued);
        context.policy.recount(cache);
        // Guards must see the forced release before the client can send the release that confirms it.
        let forced = cache.forced().0 > self.highest_forced_token.load(Ordering::Relaxed);
        if forced {
            self.highest_forced_token.store(cache.forced().0, Ordering::Release);
        }
        let unsent = outbox.needs_sender();
        let wanted = cache.is_wanted();
        let revoked = cache.is_revoked_under_readers();
        let stale_until_ns = cache.stale_until_ns();
        let trial = cache.take_trial_result();
        (
            result,
            StepResult {
                effects,
                forced,
                has_unsent: unsent,
                is_wanted: wanted,
                revoked,
                stale_until_ns,
                trial_result: trial,
            },
        )
    }

    /// Carries out a decision. The caller holds no mutex.
    pub(crate) fn finish_step(self: &Arc<Self>, context: &LockContext, done: StepResult, send: SendFn) {
        if done.has_unsent {
            send(&context.shared);
        }
        // Users and hooks that are waiting for the loss of their grant listen on the lease.
        if done.forced {
            self.lease.changed.notify_waiters();
        }
        // The next renewal checks whether this revoke still applies (L16).
        if done.revoked {
            context.revoked.lock().insert(self.name.clone());
        }
        if let Some(until_ns) = done.stale_until_ns {
            context.shared.on_stale(until_ns);
        }
        if let Some(is_won) = done.trial_result {
            context.policy.on_trial_ended(is_won);
        }
        context.stepped.notify_waiters();
        // A client whose handles have all been dropped ends its session once no lock has a user.
        if !done.is_wanted && self.lease.is_orphaned() {
            self.lease.changed.notify_waiters();
        }
        for effect in done.effects {
            self.carry_out(context, effect, send);
        }
    }

    /// Locks the core's mutex, and recalls the loan. If the lease term has ended, this also tells the core, so the
    /// client need not visit every lock when the lease expires. To prevent deadlocks, a caller that locks several cores
    /// must lock them in name order.
    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, CachedLock<Reply>> {
        let mut cache = self.cache.lock();
        if let Some((user, used_ns)) = self.loan.recall() {
            cache.on_recalled(user, used_ns);
        }
        cache.on_token_read(FencingToken(self.highest_read_token.load(Ordering::Relaxed)));
        let term = self.lease.lock_term();
        if cache.term() < term {
            // Users that only call `is_valid` also get the time that the lease had left.
            cache.keep_until(self.lease.lapsed_deadline_ns());
            cache.suspend(term);
        }
        // No critical section can be stale in the first term.
        if term > 0 {
            if cache.has_grace_users() {
                cache.expire_grace_periods(|began, grace| self.lease.has_outlasted(began, grace));
            }
            cache.set_stale_section(
                self.acquisitions.highest_stale_token(|key| self.lease.has_lost(key.term, key.grace, term)),
            );
        }
        cache
    }

    fn carry_out(self: &Arc<Self>, context: &LockContext, effect: Effect<Reply>, send: SendFn) {
        let refuse = |waiter: Reply, error| drop(waiter.sender.send(Err(error)));
        match effect {
            Effect::Serve { waiter, guard } => {
                context.shared.on_token(guard.token);
                // If the waiter has gone, its acquisition ends here.
                if waiter.sender.send(Ok(guard)).is_err() {
                    self.end(guard, waiter.cache_mode, send);
                }
            }
            Effect::Refuse { waiter, refusal: AcquireRefusal::Limit(why) } => refuse(waiter, AcquireError::Limit(why)),
            Effect::Refuse { waiter, refusal: AcquireRefusal::Denied(why) } => {
                refuse(waiter, AcquireError::Denied(why))
            }
            Effect::Ready { set } => context.on_ready(set),
            // The waiter notices that the channel is closed.
            Effect::Dissolve { waiter } | Effect::Spent { waiter } => drop(waiter),
            Effect::End { waiter } => refuse(waiter, context.shared.ending_error().unwrap_or(AcquireError::Closed)),
            Effect::Flush { from, to, token } => {
                let hook = context.revoke_hook.get().expect("without a hook, `decide` has ended the flush");
                hook(Flush { local: Arc::clone(self), from, to, token });
            }
        }
    }
}

impl fmt::Debug for LocalLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalLock").field("name", &self.name).finish_non_exhaustive()
    }
}
