//! The sessions of one connection: it attaches them, renews them together, and fetches their notices.

use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{
    KeepAlive, Load, NOTICE_WAIT_MAX_MS, Query, Refusal, RenewWaits, RenewedSessions, RenewedWaits,
    SESSIONS_IN_CALL_MAX, SessionId, SessionNotices, SessionProof,
};

use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::{FEW_NOTICES, Renewal, RetryerEvent, RevokerEvent, answers, within_one_answer};
use crate::shell::application::LockApplication;

/// Most requests to attach sessions that wait for the replica thread. When all clients reconnect, a
/// larger number would delay the messages of members.
pub(crate) const ATTACHES_MAX: usize = 16;

/// What the primary knows about a session that a client wants to attach.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Attached {
        has_notices: bool,
    },
    /// The session has ended, or has another nonce.
    Gone,
    /// This member has not executed the op with the session's number.
    Later,
}

impl Service {
    pub(super) async fn attach_sessions(&self, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        let edge = &self.edge;
        check_count(proofs.len())?;
        edge.wait_for_next_primary().await;
        let proofs: Arc<[SessionProof]> = proofs.into();
        let mut found = self.find(&proofs).await?;
        if found.contains(&Found::Later) {
            // A replaced primary lacks the newest sessions. This op changes nothing. When it is
            // executed, this member has every session that was opened before the call.
            answers::answer(&self.submit_one(Op::Read(Query::Kept { after: None, limit: 1 })).await?)?;
            found = self.find(&proofs).await?;
        }
        let mut count = 0;
        for (&SessionProof { session, .. }, found) in proofs.iter().zip(&found) {
            let Found::Attached { has_notices } = *found else { continue };
            count += 1;
            self.names.iter().for_each(|names| edge.bind(session, names.clone()));
            edge.retryer.nudge(RetryerEvent::Connected(session));
            if has_notices {
                edge.revoker.give(RevokerEvent::Connected(session));
            }
        }
        if count > 0 {
            self.visitor.seat.take_for(count);
            edge.callbacks.tidy(&edge.handle);
        }
        Ok(found.into_iter().map(|found| matches!(found, Found::Attached { .. })).collect())
    }

    /// Attaches the sessions on the replica thread. So each notice either exists before, or is sent to
    /// this connection.
    async fn find(&self, proofs: &Arc<[SessionProof]>) -> Result<Vec<Found>, Refusal> {
        let edge = &self.edge;
        let _permit = edge.attaches.acquire().await;
        edge.refusal_now().map_or(Ok(()), Err)?;
        let (proofs, callbacks) = (Arc::clone(proofs), Arc::clone(&edge.callbacks));
        let mailbox = Arc::downgrade(&self.visitor.mailbox);
        let look = move |application: &mut LockApplication| {
            let machine = application.machine();
            let find = |&SessionProof { session, nonce }| {
                if !machine.is_opened_by(session, nonce) {
                    return if session.0 > machine.applied() { Found::Later } else { Found::Gone };
                }
                callbacks.attach(session, mailbox.clone());
                Found::Attached { has_notices: !machine.revokes_of(session, 1).0.is_empty() }
            };
            proofs.iter().map(find).collect()
        };
        edge.handle.visit(look).await.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))
    }

    /// Adds the keep-alives to the next tick, and waits for it.
    pub(super) async fn renewals(
        &self,
        keep_alives: Vec<KeepAlive>,
    ) -> Result<Vec<(SessionId, Result<Renewal, Refusal>)>, Refusal> {
        let edge = &self.edge;
        check_count(keep_alives.len())?;
        edge.keep_alives.hear();
        edge.wait_for_primary().await;
        edge.refusal_now().map_or(Ok(()), Err)?;
        let mut ticks = Vec::with_capacity(keep_alives.len());
        for keep_alive in keep_alives {
            let is_owner = self.check_owner(keep_alive.session).await;
            ticks.push((keep_alive.session, is_owner.map(|()| edge.keep_alives.take(keep_alive))));
        }
        let mut renewals = Vec::with_capacity(ticks.len());
        for (session, tick) in ticks {
            let renewal = async { tick?.await.unwrap_or(Err(Refusal::ViewChanging)) };
            renewals.push((session, renewal.await));
        }
        if Renewal::are_large(renewals.iter().flat_map(|(_, renewal)| renewal)) {
            self.call.large.take().await;
        }
        Ok(renewals)
    }

    pub(super) async fn renew_sessions(&self, keep_alives: Vec<KeepAlive>) -> Result<RenewedSessions, Refusal> {
        let answers = within_one_answer(self.renewals(keep_alives).await?);
        let spread_ms = self.edge.seats.spread_ms(self.names.is_some());
        let load = Load { spread_ms, is_crowded: self.edge.pulse.borrow().is_crowded };
        Ok(RenewedSessions { answers, load })
    }

    pub(super) async fn on_renew_waits(&self, renew: RenewWaits) -> Result<RenewedWaits, Refusal> {
        self.renew_sessions(renew).await
    }

    /// Waits for notices while this member serves. A view change that keeps the primary does not end the
    /// wait.
    pub(super) async fn next_notices(&self) -> Result<Vec<SessionNotices>, Refusal> {
        let (edge, mailbox) = (&self.edge, &self.visitor.mailbox);
        let arrived = async {
            let mut stops = edge.callbacks.stops();
            loop {
                edge.wait_for_primary().await;
                edge.refusal_now().map_or(Ok(()), Err)?;
                tokio::select! {
                    biased;
                    () = mailbox.wait() => return Ok(()),
                    stopped = stops.changed() => stopped.map_err(|_| Refusal::ViewChanging)?,
                }
            }
        };
        tokio::time::timeout(Duration::from_millis(NOTICE_WAIT_MAX_MS), arrived).await.unwrap_or(Ok(()))?;
        if mailbox.has_more_than(FEW_NOTICES) {
            self.call.large.take().await;
        }
        Ok(mailbox.take())
    }
}

fn check_count(sessions: usize) -> Result<(), Refusal> {
    match sessions <= SESSIONS_IN_CALL_MAX {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!("{sessions} sessions in one call; the limit is {SESSIONS_IN_CALL_MAX}"))),
    }
}
