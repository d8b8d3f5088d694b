//! A single-threaded client. Its owner sets the clock, delivers the messages, runs the hooks and polls the futures.
//!
//! The locks, the users' futures and the clerk's decisions are the same as in [`crate::LockClient`]. Only the threads,
//! connections and timers are missing.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use lock_protocol::{
    FencingToken, LockName, LockSet, Mode, PermitSize, Question, RecoveryGroup, RecoveryToken, SessionId, Ticket,
    TicketSecret,
};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::core::addresses::{Addresses, Peer};
use crate::core::cache::acquisitions::CacheMode;
use crate::core::cache::{CachedLock, GuardKey};
use crate::core::clerk::{Clerk, ClerkEffect, ClerkEvent};
use crate::core::clock::Clocks;
use crate::core::recovery::RecoveryEffect;
use crate::core::session::Session;
use crate::core::session_events::{CacheLimits, SessionEvent, Stage};
use crate::core::shared_session::SharedSession;
use crate::error::{AcquireError, ClaimError, CloseError, TransferError};
use crate::shell::clock::Clock;
use crate::shell::hooks::recoverer::{RECOVERY_LIMIT, Recoverer, RecoveryHook};
use crate::shell::hooks::releaser::{Job, Releaser};
use crate::shell::inbox::Inbox;
use crate::shell::locks::acquire::{Acquire, TableEntryGuard};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::{Flush, Reply};
use crate::shell::locks::{sets, transfer};
use crate::shell::parts::SessionParts;
use crate::shell::permits::held::{HeldPermit, acquire_permit};
use crate::shell::shared::{ClerkContext, Shared};

thread_local! {
    /// No thread drives it, so none of its timers ever fires.
    pub(crate) static RUNTIME: Runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime without I/O needs no resources");
}

/// A single-threaded client.
pub struct SimulatedClient {
    parts: Arc<SessionParts>,
    context: ClerkContext,
    clerk: Clerk<SessionParts>,
    jobs: UnboundedReceiver<Job>,
    cache_mode: CacheMode,
    /// Whether the clerk has received an event since the last [`SimulatedClient::act`].
    has_event: bool,
}

/// An additional session on a [`SimulatedClient`]'s connection. It has no hooks.
#[derive(Debug)]
pub struct Companion(Arc<SessionParts>);

impl Companion {
    /// The session's id.
    pub fn id(&self) -> SessionId {
        self.0.shared.session_id()
    }

    /// How far the session has progressed towards its end.
    pub fn stage(&self) -> Stage {
        self.0.stage()
    }

    /// How much longer the lease is in force, as of the time that the client was last given.
    pub fn lease_left(&self) -> Duration {
        self.0.shared.lease.time_left()
    }

    /// See [`crate::LockClient::acquire`].
    pub fn acquire(&self, name: &LockName, mode: Mode) -> BoxFuture<'static, Result<LockGuard, AcquireError>> {
        acquire_owned(Arc::clone(&self.0), name.clone(), mode, CacheMode::Explicit).boxed()
    }

    /// See [`crate::LockClient::abandon`].
    pub fn abandon(&self) {
        self.0.end(Stage::Closed);
    }
}

async fn acquire_owned(
    parts: Arc<SessionParts>,
    name: LockName,
    mode: Mode,
    cache_mode: CacheMode,
) -> Result<LockGuard, AcquireError> {
    let wanted = TableEntryGuard::new(&parts.locks, parts.locks.table.local(name.as_str())?);
    Acquire { locks: &parts.locks, local: wanted.local(), mode, cache_mode }.unlimited().await
}

/// What the owner of a simulated client has to do.
#[derive(Debug)]
pub enum ClientEffect {
    /// Act as the clerk thread.
    Clerk(ClerkEffect),
    /// Either run the hook for a dead session and then call [`SimulatedClient::on_recovery_hook_ended`], or stop that
    /// hook.
    Recover(RecoveryEffect),
    /// Run the revoke hook while the lease is in force, then call [`HookCall::end`].
    Flush(HookCall),
    /// Call the hook for this event.
    Tell(SessionEvent),
}

/// A call to the revoke hook.
#[derive(Debug)]
pub struct HookCall(Flush);

impl HookCall {
    /// The lock.
    pub fn name(&self) -> &LockName {
        self.0.local.name()
    }

    /// The fencing token of the grant.
    pub fn token(&self) -> FencingToken {
        self.0.token
    }

    /// Whether the hook must no longer run, because the grant was forcibly released or the session has ended.
    pub fn is_moot(&self) -> bool {
        self.0.is_moot()
    }

    /// See [`crate::Revocation::valid_for`].
    pub fn valid_for(&self) -> Duration {
        self.0.local.guarantee_hook(self.0.token)
    }

    /// Reports that the hook succeeded, or was stopped because it is moot.
    pub fn end(self, client: &SimulatedClient, now: Clocks) {
        client.set_clocks(now);
        self.0.end();
    }
}

impl SimulatedClient {
    /// Creates the client for a session that `peer` opened, on a connection that is still open. `flushes` says whether
    /// it has a revoke hook.
    pub fn new(
        now: Clocks,
        (session, nonce): (Session, u128),
        peer: Peer,
        addresses: Addresses,
        limits: CacheLimits,
        flushes: bool,
        group: Option<RecoveryGroup>,
    ) -> Self {
        let (releaser, work) = Releaser::new(Duration::MAX);
        // The owner runs this hook; see `ClientEffect::Recover`.
        let hook = group.map(|group| RecoveryHook { group, hook: Arc::new(|_| async { Ok(()) }.boxed()) });
        let recoverer = Recoverer::new(hook, RECOVERY_LIMIT);
        let context = ClerkContext::new(RUNTIME.with(|runtime| runtime.handle().clone()), Inbox::default());
        let parts =
            SessionParts::new(Shared::new(session, &context, Clock::simulated(now)), releaser, recoverer, limits);
        if flushes {
            // The owner runs the hook; see `ClientEffect::Flush`.
            parts.releaser.on_revoke(&parts.locks.context, Arc::new(|_| async { Ok(()) }.boxed()));
        }
        let mut clerk = Clerk::new(now, peer, addresses);
        clerk.add_first(now.boot_ns, Arc::clone(&parts), nonce);
        let jobs = work.into_queue();
        SimulatedClient { parts, context, clerk, jobs, cache_mode: CacheMode::Explicit, has_event: false }
    }

    /// Sets the cache mode for later acquires, like [`crate::LockClient::with_cache_mode`].
    pub fn set_cache_mode(&mut self, cache_mode: CacheMode) {
        self.cache_mode = cache_mode;
    }

    /// Serves another session on the same connection, with the same clocks.
    pub fn add_companion(&mut self, (session, nonce): (Session, u128), limits: CacheLimits) -> Companion {
        let releaser = Releaser::on_demand(Duration::MAX);
        let recoverer = Recoverer::new(None, RECOVERY_LIMIT);
        let parts = SessionParts::new(
            Shared::new(session, &self.context, self.parts.shared.lease.clock.clone()),
            releaser,
            recoverer,
            limits,
        );
        self.clerk.add(Arc::clone(&parts), nonce);
        Companion(parts)
    }

    /// Sets the clocks. Do this before you poll a future or use a guard.
    pub fn set_clocks(&self, now: Clocks) {
        self.parts.shared.lease.clock.set(now);
    }

    /// Reports an event on the connections.
    pub fn on_event(&mut self, now: Clocks, event: ClerkEvent) {
        self.set_clocks(now);
        self.has_event = true;
        self.clerk.on_event(now, event);
    }

    /// The numbers of the questions that the clerk would answer with yes.
    pub fn answer(&mut self, now: Clocks, questions: &[Question]) -> Vec<u64> {
        self.set_clocks(now);
        self.clerk.answer_questions(questions)
    }

    /// Sets the random number, from 0 to 1, that determines this client's place among the others. The default is 0.
    pub fn set_lot(&mut self, lot: f64) {
        self.clerk.pool.pace.lot = lot;
    }

    /// Reports that the hook for a dead session has finished.
    pub fn on_recovery_hook_ended(&self, dead: SessionId, token: RecoveryToken, is_recovered: bool) {
        self.parts.recoverer.core.lock().on_hook_ended(dead, token, is_recovered);
        self.parts.shared.wake_clerk();
    }

    /// Returns what has to be done. Call this after any other call and after polling a future, repeating until there is
    /// nothing left, and also at [`SimulatedClient::next_ns`].
    pub fn act(&mut self, now: Clocks) -> Vec<ClientEffect> {
        self.set_clocks(now);
        let mut sessions = Vec::new();
        let mut effects = Vec::new();
        self.context.inbox.take(|session| sessions.push(session));
        for session in sessions {
            // Without an event, the work comes from a user, which takes the short path.
            if !self.has_event {
                let sent = self.clerk.submit_now(now.boot_ns, session);
                if let Some((batch, submission)) = sent {
                    effects.push(ClientEffect::Clerk(ClerkEffect::Submit { batch, submission }));
                }
            }
            self.clerk.on_work(session);
        }
        self.has_event = false;
        effects.extend(self.clerk.act(now, |_| {}).into_iter().map(ClientEffect::Clerk));

        // The simulator runs the hooks itself, so their work becomes effects, too.
        let recoveries = self.parts.recoverer.core.lock().take_effects();
        effects.extend(recoveries.into_iter().map(ClientEffect::Recover));
        while let Ok(job) = self.jobs.try_recv() {
            match job {
                Job::Flush(flush) => effects.push(ClientEffect::Flush(HookCall(flush))),
                Job::Tell(event) => effects.push(ClientEffect::Tell(event)),
                Job::End => {}
            }
        }
        effects
    }

    /// The boot time at which [`SimulatedClient::act`] next has work to do if nothing happens first, in ns. It may be
    /// in the past.
    pub fn next_ns(&self) -> Option<u64> {
        if self.clerk.has_sessions() { self.clerk.next_ns() } else { None }
    }

    /// See [`crate::LockClient::acquire`].
    pub fn acquire(&self, name: &LockName, mode: Mode) -> BoxFuture<'static, Result<LockGuard, AcquireError>> {
        acquire_owned(Arc::clone(&self.parts), name.clone(), mode, self.cache_mode).boxed()
    }

    /// See [`crate::LockClient::acquire_all`].
    pub fn acquire_all(&self, set: &LockSet) -> BoxFuture<'static, Result<Vec<LockGuard>, AcquireError>> {
        let parts = Arc::clone(&self.parts);
        let set = set.clone();
        let cache_mode = self.cache_mode;
        let acquire = async move {
            let locks = set.iter().map(|(name, mode)| Ok((parts.locks.table.local(name.as_str())?, mode)));
            let locks = locks.collect::<Result<_, AcquireError>>()?;
            sets::acquire_all(&parts.locks, locks, cache_mode).await
        };
        acquire.boxed()
    }

    /// Like [`LockGuard::transfer`], but with a given secret and no timeout.
    pub fn transfer(
        guard: LockGuard,
        secret: TicketSecret,
        within: Duration,
    ) -> BoxFuture<'static, Result<Ticket, TransferError>> {
        async move { guard.transfer_with(secret, within).await }.boxed()
    }

    /// See [`crate::LockClient::claim`].
    pub fn claim(&self, ticket: &Ticket) -> BoxFuture<'static, Result<LockGuard, ClaimError>> {
        let parts = Arc::clone(&self.parts);
        let ticket = ticket.clone();
        let cache_mode = self.cache_mode;
        async move { transfer::claim(&parts.locks, &ticket, cache_mode).await }.boxed()
    }

    /// Like [`crate::Semaphore::acquire`], or like [`crate::Semaphore::try_acquire`] without a timeout.
    pub fn acquire_permit(
        &self,
        name: &LockName,
        size: PermitSize,
        wait: bool,
    ) -> BoxFuture<'static, Result<Option<HeldPermit>, AcquireError>> {
        let parts = Arc::clone(&self.parts);
        let name = name.clone();
        async move { acquire_permit(&parts.permits, &name, size, wait, &Default::default()).await }.boxed()
    }

    /// Like [`crate::LockClient::close`], but with no time limit for the hooks or the server.
    pub fn close(&self) -> BoxFuture<'static, Result<(), CloseError>> {
        let parts = Arc::clone(&self.parts);
        async move { parts.close().await }.boxed()
    }

    /// Like [`crate::LockClient::abandon_now`], but with no time limit for the server.
    pub fn abandon_now(&self) -> BoxFuture<'static, Result<(), CloseError>> {
        let parts = Arc::clone(&self.parts);
        async move { parts.abandon_now().await }.boxed()
    }

    /// See [`crate::LockClient::abandon`].
    pub fn abandon(&self, now: Clocks) {
        self.set_clocks(now);
        self.parts.end(Stage::Closed);
    }

    /// How much longer this guard is valid. Unlike [`LockGuard::valid_for`], the result does not depend on earlier
    /// results and guarantees nothing.
    pub fn valid_for(&self, name: &LockName, guard: GuardKey, now: Clocks) -> Duration {
        self.set_clocks(now);
        self.parts.locks.table.find(name.as_str()).map_or(Duration::ZERO, |lock| lock.valid_for(guard))
    }

    /// How much longer the lease is in force.
    pub fn lease_left(&self, now: Clocks) -> Duration {
        self.set_clocks(now);
        self.parts.shared.lease.time_left()
    }

    /// The key that identifies the guard.
    pub fn key_of(guard: &LockGuard) -> GuardKey {
        guard.key()
    }

    /// The session's id.
    pub fn id(&self) -> SessionId {
        self.parts.shared.session_id()
    }

    /// How far the session has progressed towards its end.
    pub fn stage(&self) -> Stage {
        self.parts.stage()
    }

    /// How many locks the client knows about.
    pub fn lock_count(&self) -> usize {
        self.parts.locks.table.len()
    }

    /// Inspects a lock. Returns `None` if the client does not know it.
    pub fn look<R>(&self, name: &LockName, at: impl FnOnce(&CachedLock<Reply>) -> R) -> Option<R> {
        self.parts.locks.table.find(name.as_str()).map(|lock| lock.inspect(at))
    }
}

impl fmt::Debug for SimulatedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let locks: Vec<String> =
            self.parts.locks.table.locals().iter().map(|lock| lock.inspect(|lock| format!("{lock:?}"))).collect();
        f.debug_struct("SimulatedClient")
            .field("stage", &self.stage())
            .field("session", &self.parts.shared.session)
            .field("outbox", &self.parts.shared.outbox)
            .field("clerk", &self.clerk)
            .field("locks", &locks)
            .finish_non_exhaustive()
    }
}
