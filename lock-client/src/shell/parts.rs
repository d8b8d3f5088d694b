//! A whole session: it owns the locks, the permits and the hooks, and passes the clerk's events to them.

use std::fmt;
use std::ops::DerefMut;
use std::sync::Arc;

use lock_protocol::{DeadSession, Refusal, RequestNumber, SessionEnd};

use crate::core::outbox::Outbox;
use crate::core::recovery::Recoveries;
use crate::core::session::Session;
use crate::core::session_events::{self, CacheLimits, SessionEvent, Stage};
use crate::core::shared_session::{LockTable, PermitEvents, SharedSession};
use crate::shell::hooks::recoverer::Recoverer;
use crate::shell::hooks::releaser::Releaser;
use crate::shell::locks::maintenance::Locks;
use crate::shell::permits::PermitTable;
use crate::shell::shared::Shared;
use crate::shell::sync::Mutex;
use crate::shell::sync::atomic::Ordering;

/// The parts of one session. None of them refers back to this value.
pub(crate) struct SessionParts {
    pub(crate) shared: Arc<Shared>,
    pub(crate) locks: Locks,
    pub(crate) permits: Arc<PermitTable>,
    pub(crate) releaser: Releaser,
    pub(crate) recoverer: Arc<Recoverer>,
    pub(super) leaving: Mutex<Leaving>,
}

/// How the client asks the server to end the session.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    pub(super) message: Option<SessionEnd>,
    /// The last answer from a server that refused to end the session.
    pub(super) refusal: Option<Refusal>,
}

impl SessionParts {
    pub(crate) fn new(shared: Arc<Shared>, releaser: Releaser, recoverer: Recoverer, limits: CacheLimits) -> Arc<Self> {
        let locks = Locks::new(&shared, limits, recoverer.has_group());
        let permits = PermitTable::new(&shared);
        let recoverer = Arc::new(recoverer);
        let leaving = Mutex::default();
        Arc::new(SessionParts { shared, locks, permits, releaser, recoverer, leaving })
    }

    /// Ends the locks with `end`, and then stops the running hooks. The notification must come last, because a hook's
    /// task that checks its lock before the lock has ended would not check again.
    pub(super) fn end_locks(&self, end: impl FnOnce(&Self)) {
        end(self);
        self.permits.wake_all();
        self.shared.lease.changed.notify_waiters();
    }
}

impl SharedSession for SessionParts {
    fn table(&self) -> &impl LockTable {
        &self.locks
    }

    fn permits(&self) -> &impl PermitEvents {
        &*self.permits
    }

    fn settle_all(&self) {
        // Each lock and permit with stale users reports its guarantee again.
        self.shared.guarantee_end_ns.store(u64::MAX, Ordering::SeqCst);
        self.locks.settle_all();
        self.permits.wake_all();
        // A suspended guard's grace period may be over.
        self.shared.lease.changed.notify_waiters();
    }

    fn guarantee_end_ns(&self) -> Option<u64> {
        Some(self.shared.guarantee_end_ns.load(Ordering::SeqCst)).filter(|end_ns| *end_ns != u64::MAX)
    }

    fn session(&self) -> impl DerefMut<Target = Session> {
        self.shared.session.lock()
    }

    fn outbox(&self) -> impl DerefMut<Target = Outbox> {
        self.shared.outbox.lock()
    }

    fn on_written(&self, release: RequestNumber) {
        self.shared.outbox.lock().on_written(release);
        self.shared.written.notify_waiters();
    }

    fn recoveries(&self) -> impl DerefMut<Target = Recoveries> {
        self.recoverer.core.lock()
    }

    fn recover(&self, dead: DeadSession) {
        let mut recoveries = self.recoverer.core.lock();
        // Read while the mutex is held, so that no hook starts after `Recoverer::end`.
        if !self.shared.is_over() {
            recoveries.on_notice(self.shared.lease.clock.boot_ns(), dead);
        }
        drop(recoveries);
        // The clerk starts the hook and reports to the server.
        self.shared.wake_clerk();
    }

    fn tell(&self, event: SessionEvent) {
        match event {
            SessionEvent::Suspended => {
                tracing::warn!(
                    "the lease expired before it was renewed; do not rely on any locks while the client retries"
                )
            }
            SessionEvent::Resumed => {}
            SessionEvent::Lost => {
                tracing::error!("the session and all its locks are lost; stop any work that relies on them")
            }
        }
        self.releaser.tell(event);
    }

    fn end_term(&self) -> u64 {
        if self.shared.is_over() { self.shared.lease.end() } else { self.shared.lease.end_term() }
    }

    fn end_guards(&self) -> u64 {
        self.shared.lease.end_guards()
    }

    fn on_locks_closed(&self) {
        self.shared.lease.on_locks_closed();
    }

    fn extend(&self) {
        let has_lapsed = {
            let session = self.shared.session.lock();
            session.is_live() && self.shared.lease.extend(session.deadline_ns(), session.lead_ns())
        };
        if has_lapsed {
            self.settle_all();
        }
    }

    fn stage(&self) -> Stage {
        self.shared.stage()
    }

    fn close_message(&self) -> Option<SessionEnd> {
        self.leaving.lock().message
    }

    fn on_close_refused(&self, refusal: Refusal) {
        self.leaving.lock().refusal = Some(refusal);
    }

    fn end(&self, stage: Stage) {
        let before = self.shared.advance(stage);
        if before.is_over() {
            return;
        }
        // Do this first, because the rest takes time proportional to the size of the cache.
        self.locks.context.drop_wait.end();
        self.end_locks(|parts| session_events::end(parts, before.final_stage(stage)));
        self.recoverer.end();
        self.releaser.end();
        self.shared.over.send_replace(true);
        self.shared.wake_clerk();
    }
}

impl fmt::Debug for SessionParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(f)
    }
}
