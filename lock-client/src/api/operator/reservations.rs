//! The reservation calls shared by `lockctl` and the HTTP service.

use std::pin::pin;
use std::time::{Duration, Instant};

use lock_protocol::reservation::{Reservation, ReservationAnswer, ReservationCall, Take, TakeOver};
use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, LockName, Page, SessionId};

use super::listings::collect;
use super::{Operator, unexpected_answer};
use crate::api::client::LockClient;
use crate::error::QueryError;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;

/// How often a waiting reservation request checks whether another call by the same holder has obtained the reservation,
/// or whether its take-over can proceed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Each check is an op. A slow check lengthens the next interval to this multiple of its duration, so that checks from
/// many waiters cannot saturate the cluster.
const CHECK_BACKOFF: u32 = 20;
/// The maximum interval after a slow check.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

impl Operator {
    /// Makes the call, and retries it after a failover. After [`QueryError::NoPrimary`], it may have taken effect.
    pub async fn reservation_call(&self, call: ReservationCall) -> Result<ReservationAnswer, QueryError> {
        let is_change = !matches!(call, ReservationCall::Find { .. });
        let call = &AuxiliaryCall::Reservation(call);
        let ask = |service: Service| async move { service.auxiliary(context(), call.clone()).await };
        let answer = if is_change { self.change(ask).await } else { self.call(ask).await };
        match answer? {
            AuxiliaryAnswer::Reservation(answer) => Ok(answer),
            _ => Err(unexpected_answer()),
        }
    }

    /// Returns the reservations with this prefix, sorted by name and id.
    pub async fn reservations(&self, prefix: &str) -> Result<Vec<Reservation>, QueryError> {
        collect(|last: Option<&Reservation>| self.reservations_page(prefix, last.map(|it| (it.name.clone(), it.id))))
            .await
    }

    /// Returns one page of [`Operator::reservations`].
    pub async fn reservations_page(
        &self,
        prefix: &str,
        after: Option<(LockName, SessionId)>,
    ) -> Result<Page<Reservation>, QueryError> {
        self.list_reservations(AuxiliaryCall::Reservations { prefix: prefix.to_owned(), is_exact: false, after }).await
    }

    /// Returns the first page of reservations for the lock and the semaphore with this name.
    pub async fn reservations_of(&self, name: &LockName) -> Result<Vec<Reservation>, QueryError> {
        let call = AuxiliaryCall::Reservations { prefix: name.as_str().to_owned(), is_exact: true, after: None };
        Ok(self.list_reservations(call).await?.entries)
    }

    async fn list_reservations(&self, call: AuxiliaryCall) -> Result<Page<Reservation>, QueryError> {
        match self.call_auxiliary(call).await? {
            AuxiliaryAnswer::Reservations(page) => Ok(page),
            _ => Err(unexpected_answer()),
        }
    }
}

impl LockClient {
    /// Requests a reservation, and waits for it in this session. `acquire` must acquire the requested lock or permit,
    /// and an error from it ends the wait. Returns the answer, and the time from which its guaranteed validity is
    /// measured. The answer is `InUse` only if the grant was lost before it became a reservation.
    ///
    /// The session must be used only for this request, and the caller must close it afterwards.
    pub async fn reserve_after<Grant, E: From<QueryError>>(
        &self,
        take: &Take,
        acquire: impl Future<Output = Result<Grant, E>>,
    ) -> Result<(ReservationAnswer, Instant), E> {
        let call = ReservationCall::Take(Box::new(Take { session: Some(self.session()), ..take.clone() }));
        let mut acquire = pin!(acquire);
        let interval_max = longest_check_interval(take);

        // The acquire waits in the queue. Meanwhile the client sends the reservation request as a check, because it can
        // succeed without a grant: another call by the same holder may obtain the reservation, or a take-over may
        // become due.
        let mut is_waiting = false;
        let acquired = loop {
            let sent = Instant::now();
            let answer = self.operator().reservation_call(call.clone()).await;
            let is_answered = answer.is_ok();
            match answer {
                Ok(ReservationAnswer::InUse { .. }) => is_waiting = true,
                // The acquire keeps its place during an outage, and reports the loss of the session.
                Err(QueryError::NoPrimary { .. } | QueryError::Closed) if is_waiting => {}
                answer => return Ok((answer?, sent)),
            }

            let interval = (sent.elapsed() * CHECK_BACKOFF).clamp(CHECK_INTERVAL, interval_max);
            match tokio::time::timeout(interval, &mut acquire).await {
                // The cluster did not answer the previous check, so skip the final one.
                Ok(Err(error)) if !is_answered => return Err(error),
                Ok(acquired) => break acquired,
                Err(_elapsed) => {}
            }
        };

        // After a grant, this call turns it into the reservation, so `acquired` must outlive the call. After an error,
        // this final check keeps the caller from reporting its own reservation as the obstacle.
        let sent = Instant::now();
        let answer = self.operator().reservation_call(call.clone()).await;
        let has_no_news = matches!(answer, Ok(ReservationAnswer::InUse { .. }) | Err(QueryError::Closed));
        if has_no_news && let Err(error) = acquired {
            return Err(error);
        }
        Ok((answer?, sent))
    }
}

/// The maximum interval between checks for a waiting reservation request.
fn longest_check_interval(take: &Take) -> Duration {
    match take.take_over {
        // If another call by the same holder obtains the reservation, a check must happen before that reservation
        // expires.
        TakeOver::Never => (take.term.duration() / 2).clamp(CHECK_INTERVAL, CHECK_INTERVAL_MAX),
        // A take-over must not miss its turn.
        TakeOver::AfterPromise | TakeOver::Now => CHECK_INTERVAL,
    }
}
