//! Makes a reservation for a caller. The service keeps no state about it, so any instance can handle the next request.

use std::sync::Arc;
use std::time::Duration;

use lock_client::reservation::{ReservationAnswer, ReservationCall, Take};
use lock_client::{Hold, LockClient, Mode, Operator, QueryError, RefusalClass};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::waiting::REPORT_WAIT;
use super::{Service, TICK, TRY_WAIT};
use crate::changes::Change;
use crate::cluster::{self, ClusterSession, Failure};
use crate::sessions::{Ending, NewSession, Refusal, Sessions};

/// Maximum number of reservation requests that wait in a cluster session. Each costs the cluster two ops per second.
pub(super) const WAITING_REQUESTS_MAX: usize = 1000;
/// Maximum lease of the session in which a reservation request waits. That session protects no work, but it can be
/// granted the lock after the service has died, and then blocks others for the rest of its lease. An outage does not
/// use up a lease.
pub const REQUEST_LEASE_MAX: Duration = Duration::from_secs(5);

/// Why an attempt produced no result.
enum AttemptFailure {
    /// There is no connection, session or primary. The next attempt may succeed.
    Outage,
    Refused(Refusal),
}

impl Service {
    /// Returns `InUse` only if that was the cluster's last response. After [`Refusal::Unknown`], the reservation may
    /// still be made.
    pub(crate) async fn reserve(&self, take: &Take, wait: Option<Duration>) -> Result<ReservationAnswer, Refusal> {
        let end = Instant::now() + wait.unwrap_or(TRY_WAIT);
        let attempts = async {
            let mut was_sent = false;
            loop {
                if let Ok(reader) = self.cluster.reader() {
                    was_sent = true;
                    match self.attempt(&reader, take, wait.map(|_| end)).await {
                        Ok(answer) => return Ok(answer),
                        // A shutdown can interrupt the wait while a reservation request is in flight.
                        Err(AttemptFailure::Refused(Refusal::Stopping)) => return Err(Change::RESERVE.unknown()),
                        Err(AttemptFailure::Refused(refusal)) => return Err(refusal),
                        Err(AttemptFailure::Outage) => {}
                    }
                }
                if Instant::now() >= end {
                    return Err(if was_sent { Change::RESERVE.unknown() } else { QueryError::Closed.into() });
                }
                sleep(TICK).await;
            }
        };
        // A rejection may be the response to a retry of a request that was already executed.
        match Operator::track(timeout_at(end + REPORT_WAIT, Box::pin(attempts))).await {
            (Ok(answer), delivery) if answer.is_ok() || !delivery.is_in_doubt => answer,
            _ => Err(Change::RESERVE.unknown()),
        }
    }

    /// `end` is the deadline of the wait, if the caller waits.
    async fn attempt(
        &self,
        reader: &Operator,
        take: &Take,
        end: Option<Instant>,
    ) -> Result<ReservationAnswer, AttemptFailure> {
        match reader.reservation_call(ReservationCall::Take(Box::new(take.clone()))).await? {
            // A client may only have the lock cached, and only an acquire revokes it.
            ReservationAnswer::InUse { is_reserved } if end.is_some() || !(is_reserved || take.permit.is_some()) => {
                Box::pin(self.reserve_in_session(take, end)).await
            }
            answer => Ok(answer),
        }
    }

    async fn reserve_in_session(&self, take: &Take, end: Option<Instant>) -> Result<ReservationAnswer, AttemptFailure> {
        let too_many = |_| {
            Refusal::Limit(format!("{WAITING_REQUESTS_MAX} requests are already waiting for reservations; retry later"))
        };
        let _turn = self.reservation_permits.try_acquire().map_err(too_many).map_err(AttemptFailure::Refused)?;
        // `lockctl unreserve` recognizes a waiting reservation request by this name and lease.
        let lease = self.cluster.lease.min(REQUEST_LEASE_MAX);
        let new = NewSession { name: take.holder.clone(), lease, request_id: None };
        let session = ClusterSession::open(Arc::clone(&self.cluster), new);
        let link = session.link();
        let _closing = CloseOnDrop(Some(session));
        let client = link.client_within_limits().await.map_err(AttemptFailure::Refused)?;
        // Even if the acquire ends without a grant, one last reservation request follows, and its response is the
        // result.
        Ok(client.reserve_after(take, Box::pin(self.grant(&client, take, end))).await?.0)
    }

    async fn grant(
        &self,
        client: &LockClient,
        take: &Take,
        end: Option<Instant>,
    ) -> Result<Option<Hold>, AttemptFailure> {
        let name = take.names[0].as_str();
        let Some(end) = end else {
            return Ok(client.try_acquire(name, Mode::Exclusive).await.map_err(Failure::from)?.map(Hold::Lock));
        };
        let acquire = async {
            match take.permit {
                Some(size) => cluster::permit(client, name, size).await,
                None => Ok(Hold::Lock(client.acquire(name, Mode::Exclusive).await?)),
            }
        };
        let stopping = async {
            while !self.inspect(Sessions::is_stopping) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            hold = acquire => Ok(Some(hold?)),
            () = sleep_until(end.max(Instant::now() + TRY_WAIT)) => Ok(None),
            () = stopping => Err(AttemptFailure::Refused(Refusal::Stopping)),
        }
    }
}

/// Closes a reservation request's session, even if the caller's connection closes first.
struct CloseOnDrop(Option<ClusterSession>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(session) = self.0.take() {
            session.end(Ending::Closed, Vec::new());
        }
    }
}

impl From<QueryError> for AttemptFailure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::NoPrimary { .. } | QueryError::Closed => AttemptFailure::Outage,
            QueryError::Refused(why) if RefusalClass::of(&why) == RefusalClass::OtherWeight => {
                AttemptFailure::Refused(Refusal::Conflict(why))
            }
            error => AttemptFailure::Refused(error.into()),
        }
    }
}

impl From<Failure> for AttemptFailure {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Failed(refusal) => AttemptFailure::Refused(refusal),
            Failure::SessionEnded | Failure::GrantLost | Failure::Unanswered(_) => AttemptFailure::Outage,
        }
    }
}
