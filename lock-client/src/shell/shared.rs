//! The state of a session that its handles, guards, hooks and clerk share.
//!
//! Each job has a file with its part of the state and its methods of [`Shared`]: `connection/calls.rs`
//! asks the primary, `closing.rs` ends the session, and `locks/maintenance.rs` serves the clerk.

use std::ops::DerefMut;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::{Either, select};
use lock_protocol::{DeadSession, FencingToken, Opened, RequestNumber, SessionId};
use tokio::runtime::Handle;

use crate::core::outbox::Outbox;
use crate::core::recovery::Recoveries;
use crate::core::session::Session;
use crate::core::session_events::{CacheLimits, SessionEvent};
use crate::core::shared_session::{LeaseTerms, LockTable, SharedSession};
use crate::error::AcquireError;
use crate::shell::clock::Clock;
use crate::shell::closing::Closing;
use crate::shell::connection::calls::Calls;
use crate::shell::connection::cluster::ClusterIdentity;
use crate::shell::connection::inbox::{Inbox, WorkSignal};
use crate::shell::hooks::recoverer::Recoverer;
use crate::shell::hooks::releaser::Releaser;
use crate::shell::lease::Lease;
use crate::shell::locks::caching::CachePolicy;
use crate::shell::locks::maintenance::Maintenance;
use crate::shell::locks::sets::Sets;
use crate::shell::locks::table::{NameHasher, Table};
use crate::shell::permits::PermitTable;
use crate::shell::sync::atomic::{AtomicUsize, Ordering};
use crate::shell::sync::{Mutex, Notify};

/// Most local users of a client that wait at the same time. The server has the same limit for a
/// session.
pub(crate) const WAITERS_MAX: usize = 65_536;

/// The shared state of one session.
#[derive(Debug)]
pub(crate) struct Shared {
    /// What the server answered to the open. A forked process can read it without a mutex.
    opened: Opened,
    pub(crate) lease: Arc<Lease>,
    pub(crate) table: Table,
    pub(crate) outbox: Mutex<Outbox>,
    pub(crate) sets: Sets,
    pub(crate) permits: PermitTable,
    pub(crate) session: Mutex<Session>,
    pub(crate) releaser: Releaser,
    pub(crate) recoverer: Recoverer,
    pub(crate) signals: Signals,
    pub(crate) calls: Arc<Calls>,
    pub(crate) closing: Closing,
    pub(super) maintenance: Maintenance,
    pub(super) cache_policy: CachePolicy,
    /// Number of local users that wait for a lock.
    waiters: AtomicUsize,
    /// The clerk's runtime. Its timers also work for callers without a runtime.
    pub(crate) handle: Handle,
    /// Learns the tokens of this session. A simulated session has none.
    pub(crate) identity: OnceLock<ClusterIdentity>,
    me: Weak<Shared>,
}

/// Wake-ups between the threads of a client.
#[derive(Debug)]
pub(crate) struct Signals {
    /// Wakes the clerk: the outbox may have requests.
    pub(crate) work: WorkSignal,
    /// Notified after each step of a lock. The step may have ended a flush, or shown that the lock
    /// is in use.
    pub(crate) stepped: Arc<Notify>,
    /// Notified when a release was written to the socket.
    pub(crate) written: Arc<Notify>,
}

/// What all sessions of one clerk share.
#[derive(Debug)]
pub(crate) struct ClerkContext {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) calls: Arc<Calls>,
    handle: Handle,
}

impl ClerkContext {
    pub(crate) fn new(handle: Handle) -> Self {
        ClerkContext { inbox: Inbox::new(), calls: Arc::new(Calls::new()), handle }
    }
}

impl Shared {
    pub(crate) fn new(
        session: Session,
        releaser: Releaser,
        recoverer: Recoverer,
        limits: CacheLimits,
        context: &ClerkContext,
        clock: Clock,
    ) -> Arc<Self> {
        let hasher = NameHasher::new(clock.is_simulated());
        let lease = Arc::new(Lease::new(clock));
        lease.extend(session.deadline_ns(), session.lead_max_ns());
        let signals = Signals {
            work: WorkSignal::new(session.id(), Arc::clone(&context.inbox)),
            stepped: Arc::default(),
            written: Arc::default(),
        };
        Arc::new_cyclic(|me| Shared {
            opened: session.as_opened(),
            table: Table::new(Arc::clone(&lease), hasher),
            lease,
            outbox: Mutex::new(Outbox::new()),
            sets: Sets::default(),
            permits: PermitTable::new(),
            session: Mutex::new(session),
            releaser,
            recoverer,
            signals,
            calls: Arc::clone(&context.calls),
            closing: Closing::new(),
            maintenance: Maintenance::new(limits),
            cache_policy: CachePolicy::new(limits.caching),
            waiters: AtomicUsize::new(0),
            handle: context.handle.clone(),
            identity: OnceLock::new(),
            me: Weak::clone(me),
        })
    }

    pub(crate) fn weak(&self) -> &Weak<Shared> {
        &self.me
    }

    /// A user is about to get this token.
    pub(crate) fn on_token(&self, token: FencingToken) {
        if let Some(identity) = self.identity.get() {
            identity.on_number(token.0);
        }
    }

    pub(crate) fn session_id(&self) -> SessionId {
        self.opened.session
    }

    pub(crate) fn lease_length(&self) -> Duration {
        Duration::from_millis(self.opened.lease_ms)
    }

    /// See [`Origin::confine`](crate::fork::Origin::confine).
    pub(crate) fn confine<T, E>(
        &self,
        forked: E,
        future: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        self.lease.origin.confine(forked, future)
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

impl SharedSession for Shared {
    fn session(&self) -> impl DerefMut<Target = Session> {
        self.session.lock()
    }

    fn outbox(&self) -> impl DerefMut<Target = Outbox> {
        self.outbox.lock()
    }

    fn on_written(&self, release: RequestNumber) {
        self.outbox.lock().on_written(release);
        self.signals.written.notify_waiters();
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
        self.signals.work.notify_one();
    }

    fn tell(&self, event: SessionEvent) {
        match event {
            SessionEvent::Suspended => tracing::warn!("the lease ran out before it was renewed: guards are invalid"),
            SessionEvent::Resumed => {}
            SessionEvent::Lost => tracing::error!("the session is lost, and its locks with it"),
        }
        self.releaser.tell(event);
    }
}

impl LeaseTerms for Shared {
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
}
