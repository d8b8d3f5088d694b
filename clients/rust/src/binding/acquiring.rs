//! The calls that begin an acquisition. Their futures own their data.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::{Awaited, Sessions, WaitLimits};
use lock_client::{LockName, PermitSize, Ticket};

use super::{Error, Held, Job, Purpose, Request, Turn, Wait};

/// A single client call, together with the outage grace period for its acquisition.
pub struct Acquiring {
    pub(super) sessions: Arc<Sessions>,
    pub(super) grace: Duration,
    pub(super) names_holder: bool,
}

impl Acquiring {
    /// Skips [`Sessions::with_holder`], for a call that reports a timeout as `false`.
    pub fn without_holder(self) -> Self {
        Acquiring { names_holder: false, ..self }
    }

    /// See [`Sessions::acquire`].
    pub fn acquire(
        self,
        request: Request,
        ticket: Option<Ticket>,
        purpose: Purpose,
        wait: Wait,
    ) -> impl Future<Output = Result<Vec<Held>, Error>> {
        let limits = WaitLimits::new(wait, self.grace);
        async move {
            let acquired = self.sessions.acquire(&request, ticket.as_ref(), purpose, limits).await;
            self.with_holder(acquired, Awaited::Locks(&request.locks), wait).await
        }
    }

    /// See [`Sessions::claim`].
    pub fn claim(
        self,
        ticket: Ticket,
        max_hold: Option<Duration>,
        purpose: Purpose,
        wait: Wait,
    ) -> impl Future<Output = Result<Held, Error>> {
        let limits = WaitLimits::new(wait, self.grace);
        async move { self.sessions.claim(&ticket, None, max_hold, purpose, limits).await }
    }

    /// See [`Sessions::cancel_ticket`].
    pub async fn cancel_ticket(self, ticket: Ticket) -> Result<bool, Error> {
        self.sessions.cancel_ticket(&ticket).await
    }

    /// See [`Sessions::acquire_permit`].
    pub fn acquire_permit(
        self,
        name: LockName,
        size: PermitSize,
        max_hold: Option<Duration>,
        wait: Wait,
    ) -> impl Future<Output = Result<Held, Error>> {
        let limits = WaitLimits::new(wait, self.grace);
        async move {
            let acquired = self.sessions.acquire_permit(&name, size, max_hold, limits).await;
            self.with_holder(acquired, Awaited::Permit(&name), wait).await
        }
    }

    async fn with_holder<T>(&self, acquired: Result<T, Error>, awaited: Awaited<'_>, wait: Wait) -> Result<T, Error> {
        if self.names_holder { self.sessions.with_holder(acquired, awaited, wait).await } else { acquired }
    }

    /// See [`Sessions::run_once`].
    pub async fn run_once(self, job: Job, purpose: Purpose, is_regular: bool) -> Result<Turn, Error> {
        self.sessions.run_once(&job, purpose, is_regular, self.grace).await.map(Turn::from)
    }
}
