//! The handlers for reservations.

use lock_protocol::reservation::{Reservation, ReservationAnswer, ReservationCall, Take, TakeOver};
use lock_protocol::{LockName, Page, Refusal, SessionId, Ticket};

use super::access::Action;
use super::limits::shares::Lane;
use super::service::Service;
use crate::core::machine::{Op, quota_reached};
use crate::core::primary::answers;
use crate::core::primary::wording::reword;

impl Service {
    /// Checks that the caller may make this call, submits it as one op, and returns the lock table's answer.
    pub(super) async fn on_reservation(&self, call: ReservationCall) -> Result<ReservationAnswer, Refusal> {
        call.check().map_err(Refusal::Invalid)?;
        self.edge.wait_for_primary().await;

        // Operators use this quota to lock a client out, and these calls need no session.
        if self.caller.quota().sessions == Some(0)
            && matches!(call, ReservationCall::Take(_) | ReservationCall::Extend { .. })
        {
            let message = reword(quota_reached("sessions", 0, &self.caller.identity()));
            return Ok(ReservationAnswer::LimitReached(message));
        }

        // Each lane has its own room in the op queue, so waiting acquires do not hold up a release.
        let lane = match &call {
            ReservationCall::Take(take) => {
                self.may_take(take).await?;
                Lane::Acquire
            }
            ReservationCall::Extend { id, .. } => {
                self.may_extend(*id).await?;
                Lane::Acquire
            }
            ReservationCall::Borrow { session, .. } => {
                self.check_owner(*session).await?;
                Lane::Acquire
            }
            // Like a release, freeing a reservation is always allowed.
            ReservationCall::Free { .. } | ReservationCall::Find { .. } => Lane::Release,
        };

        let answer = match call {
            ReservationCall::Take(take)
                if take.take_over != TakeOver::Never && self.caller.may_take_over_only_own() =>
            {
                self.take_over_own(take).await?
            }
            call => self.submit_reservation(lane, call, self.caller.quota().lock_entries).await?,
        };

        match &answer {
            ReservationAnswer::LimitReached(limit) => self.edge.counters.count_limit_refusal(limit),
            ReservationAnswer::Reserved(reserved) if reserved.replaced.is_some() => {
                let Reservation { name, holder, .. } = &reserved.reservation;
                tracing::warn!(%name, holder, client = %self.caller, "a client took over the reservation of this lock");
            }
            _ => {}
        }
        Ok(answer)
    }

    /// Submits the call as one op. `quota` is the maximum number of lock entries that the caller's identity may have
    /// afterwards.
    async fn submit_reservation(
        &self,
        lane: Lane,
        call: ReservationCall,
        quota: Option<u64>,
    ) -> Result<ReservationAnswer, Refusal> {
        let op = Op::Reservation { call, owner: self.caller.identity(), quota };
        let reply = self.submit_encoded(lane, op.encode()).await?;
        answers::reservation(&reply)
    }

    /// Executes a take-over that may only replace a reservation of the caller's identity.
    ///
    /// Another identity can reserve the lock between the read and the op, so the op itself must be unable to replace
    /// that reservation. Such a caller has no quota, because quotas need a rules file.
    async fn take_over_own(&self, mut take: Box<Take>) -> Result<ReservationAnswer, Refusal> {
        // `Take::check` has ensured that a take-over has exactly one name.
        let name = take.names[0].clone();
        let Some(old) = self.read_page(move |application| application.machine().reservation_of_lock(&name)).await?
        else {
            take.take_over = TakeOver::Never;
            return self.submit_reservation(Lane::Acquire, ReservationCall::Take(take), None).await;
        };
        if old.identity != self.caller.identity() {
            return Err(self.caller.deny_foreign_take_over(&old));
        }

        // A take-over within one identity is the only way to get a new reservation without more lock entries, so a
        // quota of 0 rules out all others. If the quota is hit, the old reservation has ended, and the caller tries
        // again.
        match self.submit_reservation(Lane::Acquire, ReservationCall::Take(take), Some(0)).await? {
            ReservationAnswer::LimitReached(_) => Ok(ReservationAnswer::InUse { is_reserved: false }),
            answer => Ok(answer),
        }
    }

    /// A take requires `acquire` even for a free lock, so that a missing rule is noticed before the first wait.
    async fn may_take(&self, take: &Take) -> Result<(), Refusal> {
        for name in take.names.iter().map(LockName::as_str) {
            if name.parse::<Ticket>().is_ok() {
                return Err(Refusal::Denied(
                    "this is a transfer ticket, not a lock name; claim it with 'lockctl run \
                     --claim FILE NAME' or your library's claim call"
                        .into(),
                ));
            }
            self.caller.authorize(Action::Reserve, name)?;
            self.caller.authorize(Action::Acquire, name)?;
            if take.take_over != TakeOver::Never && !self.caller.may_take_over_only_own() {
                self.caller.authorize(Action::ForceRelease, name)?;
            }
        }
        self.check_old_members().map_err(Refusal::Busy)?;
        match take.session {
            Some(session) => self.check_owner(session).await,
            None => Ok(()),
        }
    }

    /// Refuses to extend the caller's own reservation if the access rules do not let it reserve that name.
    async fn may_extend(&self, id: SessionId) -> Result<(), Refusal> {
        // With permission for all names, there is no need to read the reservation's name.
        if self.caller.authorize(Action::Reserve, "").is_ok() {
            return Ok(());
        }
        let found = self.read_page(move |application| application.machine().reservation(id)).await?;
        match found {
            Some(own) if own.identity == self.caller.identity() => {
                self.caller.authorize(Action::Reserve, own.name.as_str())
            }
            // Leave an unknown reservation, or another identity's, for the lock table to handle.
            _ => Ok(()),
        }
    }

    pub(super) async fn on_reservations(
        &self,
        prefix: String,
        is_exact: bool,
        after: Option<(LockName, SessionId)>,
    ) -> Result<Page<Reservation>, Refusal> {
        self.caller.authorize(Action::List, &prefix)?;
        self.read_page(move |application| application.machine().reservations(&prefix, is_exact, after)).await
    }
}
