//! One permit, from its acquire to its release.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use lock_protocol::{FencingToken, LockName, PermitSize, RequestNumber};

use crate::core::grace::Grace;
use crate::core::permits::{PermitState, Release};
use crate::error::AcquireError;
use crate::shell::connection::cluster::ClusterIdentity;
use crate::shell::permits::PermitTable;
use crate::shell::sync::Mutex;
use crate::shell::validity::{self, GuardState, Loss, Validity};

/// An acquire that the client is tracking. Dropping it releases the permit.
#[derive(Debug)]
struct PermitRequest {
    table: Arc<PermitTable>,
    acquire: RequestNumber,
}

impl PermitRequest {
    /// Does nothing the second time.
    fn end(&self) -> Option<Release> {
        let table = &self.table;
        let shared = &self.table.shared;
        if shared.lease.origin.is_forked() {
            return None;
        }
        let release = table.core.lock().end(self.acquire, &mut shared.outbox.lock())?;
        shared.send();
        if shared.ending_error().is_some() {
            table.changed.notify_waiters();
        }
        Some(release)
    }

    fn has_state(&self, state: &PermitState) -> bool {
        !self.table.shared.lease.origin.is_forked() && self.table.core.lock().state(self.acquire) == Some(state)
    }

    /// Waits for the answer. A grant is returned, together with the lease term, only while the lease is in force. The
    /// term is read before the stage, because a close sets the stage before it begins a new term.
    async fn answer(&self) -> Result<(PermitState, u64), AcquireError> {
        poll_fn(|context| {
            let mut permits = self.table.core.lock();
            let term = self.table.shared.lease.live_term().map(|(term, _)| term);
            if let Some(error) = self.table.shared.ending_error() {
                return Poll::Ready(Err(error));
            }
            match (permits.state(self.acquire), term) {
                (None | Some(PermitState::Requested | PermitState::Queued), _)
                | (Some(PermitState::Granted { .. }), None) => {
                    permits.wait(self.acquire, context.waker().clone());
                    Poll::Pending
                }
                (Some(state), term) => Poll::Ready(Ok((state.clone(), term.unwrap_or_default()))),
            }
        })
        .await
    }
}

impl Drop for PermitRequest {
    fn drop(&mut self) {
        self.end();
    }
}

/// The latest request made while waiting for a permit.
#[derive(Default)]
pub(crate) struct LatestRequest(Mutex<Option<RequestNumber>>);

impl LatestRequest {
    /// Whether the server has queued the request.
    pub(crate) fn is_queued(&self, table: &PermitTable) -> bool {
        let acquire = *self.0.lock();
        acquire.is_some_and(|acquire| table.core.lock().state(acquire) == Some(&PermitState::Queued))
    }
}

/// Acquires a permit. Returns `None` if it would have to wait and `wait` is false.
pub(crate) async fn acquire_permit(
    table: &Arc<PermitTable>,
    name: &LockName,
    size: PermitSize,
    wait: bool,
    asked: &LatestRequest,
) -> Result<Option<HeldPermit>, AcquireError> {
    let shared = &table.shared;
    // This loops only if an operator forcibly releases the permit before its user gets it.
    loop {
        // A try-acquire must not overtake a release, or it would find the semaphore full.
        let release = if wait { None } else { table.core.lock().last_release(name) };
        if let Some(release) = release {
            table.until_released(&release).await;
        }
        if let Some(error) = shared.ending_error() {
            return Err(error);
        }
        let acquire = table.core.lock().acquire(name, size, wait, &mut shared.outbox.lock());
        let request = PermitRequest { table: Arc::clone(table), acquire };
        shared.send();
        *asked.0.lock() = Some(acquire);
        match request.answer().await? {
            (PermitState::Granted { token, slot }, term) => {
                return Ok(Some(HeldPermit {
                    request,
                    token,
                    slot,
                    term,
                    grace: Grace::NONE,
                    validity: Validity::new(),
                }));
            }
            (PermitState::Full, _) => return Ok(None),
            (PermitState::LimitReached(limit), _) => return Err(AcquireError::Limit(limit)),
            (PermitState::Denied(reason), _) => return Err(AcquireError::Denied(reason)),
            (PermitState::Forced | PermitState::Requested | PermitState::Queued, _) => {}
        }
    }
}

/// A granted permit, which is released when dropped.
#[derive(Debug)]
pub struct HeldPermit {
    request: PermitRequest,
    /// The permit's fencing token.
    pub token: FencingToken,
    /// The permit's slot.
    pub slot: u32,
    term: u64,
    grace: Grace,
    validity: Validity,
}

impl HeldPermit {
    /// See [`crate::Permit::valid_for`].
    pub fn valid_for(&self) -> Duration {
        self.validity.check(self.grace, || self.left(true))
    }

    /// See [`crate::Permit::is_valid`].
    pub fn is_valid(&self) -> bool {
        !self.validity.check(self.grace, || self.left(false)).is_zero()
    }

    /// See [`crate::Permit::loss`].
    pub fn loss(&self) -> Option<Loss> {
        let shared = &self.request.table.shared;
        (!self.is_valid())
            .then(|| Loss::of(&shared.lease, Some(shared), || self.request.has_state(&PermitState::Forced)))
    }

    /// The cluster of its session.
    pub(crate) fn cluster(&self) -> Option<ClusterIdentity> {
        self.request.table.shared.identity.get().cloned()
    }

    /// See [`crate::Permit::set_outage_grace`]. The client keeps a permit until it is dropped, so the core need not
    /// know.
    pub fn set_outage_grace(&mut self, grace: Duration) {
        if self.grace.is_none() && self.is_valid() {
            self.grace = Grace::new(grace);
        }
    }

    pub(crate) fn guard_state(&self) -> GuardState {
        GuardState::of(self.grace, self.is_valid(), || {
            let lease = &self.request.table.shared.lease;
            let has_lost = lease.origin.is_forked() || lease.has_lost(self.term, self.grace, lease.term());
            has_lost || self.request.has_state(&PermitState::Forced)
        })
    }

    /// See [`GuardState::until`].
    pub(crate) async fn until(&self, wanted: GuardState) -> bool {
        let shared = &self.request.table.shared;
        let on_stale = |until_ns| shared.on_stale(until_ns);
        GuardState::until(wanted, (&shared.lease, self.grace), || self.guard_state(), on_stale).await
    }

    /// How much longer the permit is valid, regardless of what earlier calls returned. If `guarantees` is true, the
    /// client keeps the session for that long.
    pub fn left(&self, guarantees: bool) -> Duration {
        let PermitRequest { table, acquire } = &self.request;
        validity::time_left(&table.shared.lease, Some((self.term, self.grace)), |until_ns| {
            let mut permits = table.core.lock();
            let is_granted = matches!(permits.state(*acquire), Some(PermitState::Granted { .. }));
            if is_granted && guarantees {
                permits.guarantee(*acquire, until_ns);
            }
            is_granted
        })
    }

    /// Like dropping the permit, but returns the release that was sent.
    pub(crate) fn release(self) -> Option<Release> {
        self.request.end()
    }
}
