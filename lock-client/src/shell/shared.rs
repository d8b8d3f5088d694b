//! The state of a session that its handles, guards, hooks and clerk share.
//!
//! The end of a session sets the stage first, and then visits every lock. A waiter is added while
//! the mutex of its lock is held, and the stage is read then. So either the waiter sees the stage,
//! or the visit finds the waiter.

use std::collections::BTreeSet;
use std::ops::DerefMut;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{Either, select};
use lock_protocol::{DeadSession, LockName, LockServiceClient, Refusal, SessionEnd, SessionId};
use tarpc::client::RpcError;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use crate::api::error::{AcquireError, QueryError};
use crate::core::cache::{CachedLock, Step};
use crate::core::outbox::Outbox;
use crate::core::recovery::Recoveries;
use crate::core::session::Session;
use crate::core::session_events::{self, CacheLimits, Locks, SessionEvent, Stage};
use crate::shell::clock::Clock;
use crate::shell::closing::Leaving;
use crate::shell::dial::Server;
use crate::shell::drop_wait::DropWait;
use crate::shell::lease::Lease;
use crate::shell::local_lock::Reply;
use crate::shell::recoverer::Recoverer;
use crate::shell::releaser::Releaser;
use crate::shell::sets::Sets;
use crate::shell::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use crate::shell::sync::{Mutex, Notify};
use crate::shell::table::{NameHasher, Table};

/// Most local users of a client that wait at the same time. The server has the same limit for a
/// session.
pub(crate) const WAITERS_MAX: usize = 65_536;
/// After this many locks, the clerk looks at the lease before it settles others.
const SETTLED_AT_ONCE: usize = 4096;
/// Pause before a call to the primary is repeated.
const CALL_PAUSE: Duration = Duration::from_millis(50);
/// Questions to the primary that are under way at the same time. Others wait. A server accepts 256
/// calls on one connection, and the clerk needs some of them to keep the session.
const QUESTIONS_MAX: usize = 64;
/// Maximum number of watch calls that are under way at the same time. These calls wait at the
/// server for changes.
const FETCHES_MAX: usize = 128;

/// Why a call that needs a later release has no answer.
#[derive(Debug)]
pub(crate) enum CallError {
    /// The primary has an older release without the call.
    UnknownCall,
    Query(QueryError),
}

impl From<QueryError> for CallError {
    fn from(error: QueryError) -> Self {
        CallError::Query(error)
    }
}

impl From<CallError> for QueryError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::UnknownCall => {
                QueryError::Refused("the server has a release that does not know this call".to_owned())
            }
            CallError::Query(error) => error,
        }
    }
}

/// The shared state of one session.
#[derive(Debug)]
pub(crate) struct Shared {
    /// Id of the session and length of its lease. A forked process can read them without a mutex.
    pub(crate) opened: (SessionId, Duration),
    pub(crate) lease: Arc<Lease>,
    pub(crate) table: Table,
    pub(crate) outbox: Mutex<Outbox>,
    pub(crate) sets: Sets,
    pub(crate) session: Mutex<Session>,
    pub(crate) releaser: Releaser,
    pub(crate) recoverer: Recoverer,
    pub(crate) limits: CacheLimits,
    /// Wakes the clerk: the outbox may have requests.
    pub(crate) work: Notify,
    /// Notified after each step of a lock. The step may have ended a flush, or shown that the lock
    /// is in use.
    pub(crate) stepped: Arc<Notify>,
    /// Notified when notices came on the callback connection.
    pub(crate) callback_heard: Notify,
    /// The primary, while the client is connected to it.
    pub(crate) server: watch::Sender<Option<Server>>,
    /// Places for questions, at most [`QUESTIONS_MAX`].
    pub(crate) questions: Semaphore,
    /// Places for watches that wait for changes, at most [`FETCHES_MAX`].
    pub(crate) fetches: Semaphore,
    /// Number of the next value that the program publishes.
    pub(crate) next_value: AtomicU64,
    pub(crate) over: watch::Sender<bool>,
    pub(crate) drop_wait: DropWait,
    pub(super) leaving: Mutex<Leaving>,
    pub(super) stage: AtomicU8,
    waiters: AtomicUsize,
    /// Names of all locks whose acquire is queued at the server, and of some locks whose acquire
    /// was queued before.
    queued: Mutex<BTreeSet<LockName>>,
    /// Whether the last sweep ended at its limit and should continue.
    is_sweeping: AtomicBool,
    /// Next shard of the table whose locks have to settle after a renewal of the lease.
    next_shard: AtomicUsize,
    /// Earliest boot time at which a lock's promise to its stale users ends, ns. `u64::MAX` if there is
    /// none. [`Locks::settle_all`] computes it again.
    promise_end_ns: AtomicU64,
    /// The clerk's runtime. Its timers also work for callers without a runtime.
    pub(crate) handle: Handle,
    me: Weak<Shared>,
}

impl Shared {
    pub(crate) fn new(
        session: Session,
        releaser: Releaser,
        recoverer: Recoverer,
        limits: CacheLimits,
        handle: Handle,
        clock: Clock,
    ) -> Arc<Self> {
        let hasher = NameHasher::new(clock.is_simulated());
        let lease = Arc::new(Lease::new(clock));
        lease.extend(session.deadline_ns(), session.lead_max_ns());
        Arc::new_cyclic(|me| Shared {
            opened: (session.id(), session.lease()),
            table: Table::new(Arc::clone(&lease), hasher),
            lease,
            outbox: Mutex::new(Outbox::new()),
            sets: Sets::default(),
            session: Mutex::new(session),
            releaser,
            recoverer,
            limits,
            work: Notify::new(),
            stepped: Arc::new(Notify::new()),
            callback_heard: Notify::new(),
            server: watch::Sender::new(None),
            questions: Semaphore::new(QUESTIONS_MAX),
            fetches: Semaphore::new(FETCHES_MAX),
            next_value: AtomicU64::new(1),
            over: watch::Sender::new(false),
            drop_wait: DropWait::new(),
            leaving: Mutex::new(Leaving::default()),
            stage: AtomicU8::new(Stage::Open as u8),
            waiters: AtomicUsize::new(0),
            queued: Mutex::new(BTreeSet::new()),
            is_sweeping: AtomicBool::new(false),
            next_shard: AtomicUsize::new(usize::MAX),
            promise_end_ns: AtomicU64::new(u64::MAX),
            handle,
            me: Weak::clone(me),
        })
    }

    pub(crate) fn weak(&self) -> &Weak<Shared> {
        &self.me
    }

    pub(crate) fn session_id(&self) -> SessionId {
        self.opened.0
    }

    /// See [`Origin::confine`](crate::shell::fork::Origin::confine).
    pub(crate) fn confine<T, E>(
        &self,
        forked: E,
        future: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        self.lease.origin.confine(forked, future)
    }

    /// Why no lock can be acquired. `None` while the session is in use.
    pub(crate) fn ending(&self) -> Option<AcquireError> {
        match self.stage() {
            Stage::Open => None,
            Stage::Lost => Some(AcquireError::SessionLost),
            Stage::Closing | Stage::Leaving | Stage::Closed => Some(AcquireError::Closed),
        }
    }

    /// Whether the session has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.stage().is_over()
    }

    /// Counts a new waiter. Returns an error if there are [`WAITERS_MAX`] already.
    pub(crate) fn enter(&self) -> Result<(), AcquireError> {
        if self.waiters.fetch_add(1, Ordering::Relaxed) < WAITERS_MAX {
            return Ok(());
        }
        self.leave();
        Err(AcquireError::Limit(format!("{WAITERS_MAX} users of this client wait already")))
    }

    /// A waiter stopped waiting.
    pub(crate) fn leave(&self) {
        self.waiters.fetch_sub(1, Ordering::Relaxed);
    }

    /// The acquire of this lock is queued at the server.
    pub(crate) fn on_queued(&self, name: &LockName) {
        self.queued.lock().insert(name.clone());
    }

    /// A lock has stale users until this boot time, ns. The clerk lets it settle then.
    pub(crate) fn on_stale(&self, until_ns: u64) {
        if self.promise_end_ns.fetch_min(until_ns, Ordering::SeqCst) > until_ns {
            self.work.notify_one();
        }
    }

    /// Ends the session on this side, with its guards and waiters. The clerk stops.
    pub(crate) fn end(&self, stage: Stage) {
        // A session ends once. A later loss does not change how it ended.
        let end = |before: u8| (before < Stage::Closed as u8).then(|| Stage::of(before).ended_as(stage) as u8);
        let Ok(before) = self.stage.fetch_update(Ordering::SeqCst, Ordering::SeqCst, end) else { return };
        // First, because the rest takes time in proportion to the cache.
        self.drop_wait.end();
        let stage = Stage::of(before).ended_as(stage);
        self.end_locks(|locks| session_events::end(locks, stage));
        self.recoverer.end();
        self.releaser.end();
        self.over.send_replace(true);
    }

    /// Ends the locks with `end`, and then stops the running hooks. The notification must come
    /// last: a hook's task that checks its lock before the lock has ended would not check again.
    pub(super) fn end_locks(&self, end: impl FnOnce(&Shared)) {
        end(self);
        self.lease.changed.notify_waiters();
    }

    /// Asks the primary until it answers or the time is over. If the primary changes, the new one
    /// is asked.
    pub(crate) async fn call<R, Fut>(
        &self,
        limit: Duration,
        ask: impl Fn(LockServiceClient) -> Fut,
    ) -> Result<R, QueryError>
    where
        Fut: Future<Output = Result<Result<R, Refusal>, RpcError>>,
    {
        Ok(self.call_revision(0, &self.questions, limit, ask).await?)
    }

    /// Like [`Shared::call`], for a call that only servers with at least this [`wire::REVISION`]
    /// know. An older server is not asked, and the result is [`CallError::UnknownCall`]. Each
    /// call takes one of `places`.
    pub(crate) async fn call_revision<R, Fut>(
        &self,
        revision: u32,
        places: &Semaphore,
        limit: Duration,
        ask: impl Fn(LockServiceClient) -> Fut,
    ) -> Result<R, CallError>
    where
        Fut: Future<Output = Result<Result<R, Refusal>, RpcError>>,
    {
        let last = Mutex::new(None);
        let asking = async {
            let mut server = self.server.subscribe();
            loop {
                let current = server.wait_for(Option::is_some).await.map(|current| current.clone());
                let Ok(Some(current)) = current else { return Err(QueryError::Closed.into()) };
                if current.revision < revision {
                    return Err(CallError::UnknownCall);
                }
                let place = places.acquire().await;
                let answer = ask(current.service).await;
                drop(place);
                let failure = match answer {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(Refusal::Invalid(reason))) => return Err(QueryError::Refused(reason).into()),
                    Ok(Err(Refusal::Denied(reason))) => return Err(QueryError::Denied(reason).into()),
                    Ok(Err(Refusal::SessionGone)) => return Err(QueryError::Closed.into()),
                    Ok(Err(refusal)) => refusal.to_string(),
                    Err(error) => error.to_string(),
                };
                *last.lock() = Some(failure);
                self.sleep(CALL_PAUSE).await;
            }
        };
        let limited = async {
            let limit = self.timeout(limit);
            let asking = std::pin::pin!(asking);
            let ended = std::pin::pin!(self.ended());
            match self.within(limit, select(asking, ended)).await {
                Some(Either::Left((answer, _))) => answer,
                Some(Either::Right(_)) => Err(QueryError::Closed.into()),
                None => Err(QueryError::NoPrimary { waited: limit, last: last.lock().clone() }.into()),
            }
        };
        self.confine(QueryError::Closed.into(), limited).await
    }

    /// See [`Session::timeout`].
    pub(crate) fn timeout(&self, least: Duration) -> Duration {
        self.session.lock().timeout(least)
    }

    /// Waits until the session has ended.
    pub(crate) async fn ended(&self) {
        // The channel cannot close before, because `self` has its sender.
        drop(self.over.subscribe().wait_for(|over| *over).await.map(|over| *over));
    }

    /// A timer that works under any executor.
    pub(crate) fn sleep(&self, duration: Duration) -> tokio::time::Sleep {
        let _context = self.handle.enter();
        tokio::time::sleep(duration)
    }

    /// The result of the future, or `None` after `limit`.
    pub(crate) async fn within<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        let future = std::pin::pin!(future);
        let sleep = std::pin::pin!(self.sleep(limit));
        match select(future, sleep).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }
}

impl Locks for Shared {
    type Waiter = Reply;

    fn step<R>(
        &self,
        name: &LockName,
        make: bool,
        decide: impl FnOnce(&mut CachedLock<Reply>, &mut Step<'_, Reply>) -> R,
    ) -> Option<R> {
        // `LockName` has checked the name, so the table returns no error.
        let made = || self.table.local(name.as_str(), &self.me).ok();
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
        self.promise_end_ns.store(u64::MAX, Ordering::SeqCst);
        self.next_shard.store(0, Ordering::Relaxed);
        self.settle_more();
    }

    fn promise_end_ns(&self) -> Option<u64> {
        Some(self.promise_end_ns.load(Ordering::SeqCst)).filter(|end_ns| *end_ns != u64::MAX)
    }

    fn settle_more(&self) {
        let mut settled = 0;
        while let Some(locals) = self.table.shard_cells(self.next_shard.load(Ordering::Relaxed)) {
            self.next_shard.fetch_add(1, Ordering::Relaxed);
            settled += locals.len();
            for local in locals {
                local.step(self, CachedLock::settle);
            }
            if settled >= SETTLED_AT_ONCE {
                return self.work.notify_one();
            }
        }
    }

    fn sweep(&self) {
        let overdue = self.table.overdue(self.lease.clock.boot_ns(), self.limits);
        let mut evicted = false;
        for local in &overdue.locals {
            evicted |= local.step(self, |cache, step| cache.evict(step));
        }
        // Without a valid lease the client evicts no lock, and sweeps again at the next interval.
        let is_sweeping = overdue.is_cut() && evicted;
        self.is_sweeping.store(is_sweeping, Ordering::Relaxed);
        if is_sweeping {
            self.work.notify_one();
        }
    }

    fn is_sweeping(&self) -> bool {
        self.is_sweeping.load(Ordering::Relaxed)
    }

    fn is_full(&self) -> bool {
        self.table.len() > self.limits.locks
    }

    fn ask_queued_again(&self) {
        let mut names = std::mem::take(&mut *self.queued.lock());
        names.retain(|name| {
            let queued = self.table.find(name.as_str()).and_then(|local| local.look(CachedLock::queued));
            if let Some((number, mode)) = queued {
                self.outbox.lock().ask_again(number, name.clone(), mode);
            }
            queued.is_some()
        });
        self.queued.lock().append(&mut names);
    }

    fn end_term(&self) -> u64 {
        match self.is_over() {
            true => self.lease.end(),
            false => self.lease.end_term(),
        }
    }

    fn end_guards(&self) -> u64 {
        self.lease.end_guards()
    }

    fn on_locks_closed(&self) {
        self.lease.on_locks_closed();
    }

    fn extend(&self) {
        let has_lapsed = {
            let session = self.session.lock();
            session.is_live() && self.lease.extend(session.deadline_ns(), session.lead_max_ns())
        };
        if has_lapsed {
            self.settle_all();
        }
    }

    fn session(&self) -> impl DerefMut<Target = Session> {
        self.session.lock()
    }

    fn outbox(&self) -> impl DerefMut<Target = Outbox> {
        self.outbox.lock()
    }

    fn recoveries(&self) -> impl DerefMut<Target = Recoveries> {
        self.recoverer.core.lock()
    }

    fn recover(&self, dead: DeadSession) {
        let mut recoveries = self.recoverer.core.lock();
        // Read while the mutex is held, so that no hook starts after `Recoverer::end`.
        if !self.is_over() {
            recoveries.on_notice(self.lease.clock.boot_ns(), dead);
        }
        drop(recoveries);
        // The clerk starts the hook and reports to the server.
        self.work.notify_one();
    }

    fn tell(&self, event: SessionEvent) {
        match event {
            SessionEvent::Suspended => tracing::warn!("the lease ran out before it was renewed: guards are invalid"),
            SessionEvent::Resumed => {}
            SessionEvent::Lost => tracing::error!("the session is lost, and its locks with it"),
        }
        self.releaser.tell(event);
    }

    fn stage(&self) -> Stage {
        Stage::of(self.stage.load(Ordering::SeqCst))
    }

    fn close_message(&self) -> Option<SessionEnd> {
        self.leaving.lock().message
    }

    fn on_close_refused(&self, refusal: Refusal) {
        self.leaving.lock().refusal = Some(refusal);
    }

    fn end(&self, stage: Stage) {
        self.end(stage);
    }
}
