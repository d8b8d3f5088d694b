//! The sessions on one connection: attaching them, renewing them together, listing their waits, and fetching their
//! notices.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::{
    KeepAlive, Load, LockName, Mail, NOTICE_WAIT_MAX_MS, Refusal, RenewedSessions, RenewedWaits, SESSIONS_IN_CALL_MAX,
    SessionId, SessionProof, SessionWaits, WaitsVersion,
};
use rsm_service::STUCK_AFTER;

use super::access::Action;
use super::service::Service;
use crate::core::machine::{WaitsReader, version_of};
use crate::core::primary::{FEW_NOTICES, Renewal, RetryerEvent, RevokerEvent, limit_notices};
use crate::shell::application::LockApplication;

/// Maximum number of attach and list-waits requests that can wait for the replica thread. When all clients reconnect at
/// once, a higher number would delay the messages between members.
pub(crate) const ATTACHES_MAX: usize = 16;

/// A session with a longer lease renews less often than every 3 s, so it is told when notices get lost.
const LONG_LEASE: Duration = Duration::from_secs(15);

type Renewals = Vec<(SessionId, Result<Renewal, Refusal>)>;

/// What the primary knows about a session that a client wants to attach.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttachLookup {
    Attached {
        has_notices: bool,
    },
    /// The session has ended, or has a different nonce.
    Gone,
    /// This member has not yet executed the op with the session's number.
    NotYetApplied,
}

impl Service {
    /// Makes this connection the receiver of the sessions' notices. Returns whether each session was attached, which
    /// requires that it exists and that the proof has its nonce.
    pub(super) async fn attach_sessions(&self, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        let edge = &self.edge;
        check_count(proofs.len())?;
        // During a failover, a short wait lets this member serve the call or point to the new primary.
        edge.wait_for_next_primary().await;
        // A member that is not hearing from its primary may have an outdated view, so this refusal includes no hint.
        if edge.is_primary_silent() {
            return Err(Refusal::ViewChanging);
        }

        let proofs: Arc<[SessionProof]> = proofs.into();
        let was_stuck = edge.handle.silent_for() >= STUCK_AFTER;
        // `find` also attaches each session whose proof is valid.
        let (mut found, silence) = self.find(&proofs).await?;
        if was_stuck || silence >= STUCK_AFTER || found.contains(&AttachLookup::NotYetApplied) {
            // A replaced primary is missing the newest sessions, and must not draw clients away from its successor.
            // After the confirmation, this member has every session that was opened before the call.
            self.confirm_primary().await?;
            (found, _) = self.find(&proofs).await?;
        }

        let mut count = 0;
        for (&SessionProof { session, .. }, found) in proofs.iter().zip(&found) {
            let AttachLookup::Attached { has_notices } = *found else { continue };
            // While clients reconnect after a failover, leases run more slowly, so that the rest can reconnect in time
            // (L8). Each connection is reported only once, because it has no seat (see below) before its first session.
            let is_first_of_connection = count == 0 && !self.connection_state.seat.is_taken();
            if is_first_of_connection {
                let serving = edge.state_summary.borrow().serving;
                edge.keep_alives.on_attached(session, serving);
            }
            count += 1;

            // Later calls for the session must come with the same names in their certificate.
            if let Some(names) = &self.names {
                edge.bind(session, names.clone());
            }
            // The retryer resends grants on this connection, and the revoker resends the other notices. If a full queue
            // drops the event, `send` makes the revoker rederive all revokes. The retryer only needs
            // `send_best_effort`, which ignores the loss, because the client also checks for its grants itself (L11).
            edge.retryer.send_best_effort(RetryerEvent::Connected(session));
            if has_notices {
                edge.revoker.send(RevokerEvent::Connected(session));
            }
        }

        if count > 0 {
            // A seat counts towards the limit on connections with sessions, but existing sessions get one even beyond
            // it.
            self.connection_state.seat.take_for(count);
            // Each attach adds an entry, so the entries of ended sessions must be removed from time to time.
            edge.callbacks.prune_if_due(&edge.handle);
        }
        Ok(found.into_iter().map(|found| matches!(found, AttachLookup::Attached { .. })).collect())
    }

    /// Attaches the sessions on the replica thread, so each notice either already exists or is sent to this connection.
    /// Also returns the silence from [`Service::visit_in_turn`].
    async fn find(&self, proofs: &Arc<[SessionProof]>) -> Result<(Vec<AttachLookup>, Duration), Refusal> {
        let proofs = Arc::clone(proofs);
        let callbacks = Arc::clone(&self.edge.callbacks);
        let mailbox = Arc::downgrade(&self.connection_state.mailbox);
        let look = move |application: &mut LockApplication| {
            let machine = application.machine();
            let find = |&SessionProof { session, nonce }| {
                if !machine.is_opened_by(session, nonce) {
                    return if session.0 > machine.applied_op() {
                        AttachLookup::NotYetApplied
                    } else {
                        AttachLookup::Gone
                    };
                }
                callbacks.attach(session, mailbox.clone(), machine.has_longer_lease(session, LONG_LEASE));
                AttachLookup::Attached { has_notices: !machine.revokes_of(session, 1).0.is_empty() }
            };
            proofs.iter().map(find).collect()
        };
        self.visit_in_turn(look).await
    }

    /// Also returns the longest that the replica thread may have been stuck before the visit. Waiting for a turn does
    /// not count, because that is also slow on a healthy primary when all clients reconnect.
    async fn visit_in_turn<T: Send + 'static>(
        &self,
        look: impl FnOnce(&mut LockApplication) -> T + Send + 'static,
    ) -> Result<(T, Duration), Refusal> {
        let edge = &self.edge;
        let _permit = edge.attaches.acquire().await;
        edge.check_serving()?;
        let silence = edge.handle.silent_for();
        let asked = Instant::now();
        let seen = edge.handle.visit(look).await.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))?;
        Ok((seen, silence + asked.elapsed()))
    }

    /// Adds the keep-alives to the next tick, and waits for it. Also returns each session's waits version, which a
    /// client compares with the one from [`Service::waits_of`] to learn whether its queued acquires have changed.
    async fn renewals(&self, keep_alives: Vec<KeepAlive>) -> Result<(Renewals, Vec<Option<WaitsVersion>>), Refusal> {
        let edge = &self.edge;
        check_count(keep_alives.len())?;
        edge.keep_alives.count_request();
        edge.wait_for_primary().await;
        edge.check_serving()?;

        // All keep-alives are added before the first answer is awaited, so that they can share a tick.
        let mut ticks = Vec::with_capacity(keep_alives.len());
        for keep_alive in keep_alives {
            let tick = match self.check_owner(keep_alive.session).await {
                Ok(()) => Ok(edge.keep_alives.take(keep_alive)),
                Err(refusal) => Err(refusal),
            };
            ticks.push((keep_alive.session, tick));
        }

        let mut renewals = Vec::with_capacity(ticks.len());
        let mut versions = Vec::with_capacity(ticks.len());
        for (session, tick) in ticks {
            let answer = match tick {
                Ok(receiver) => receiver.await.unwrap_or(Err(Refusal::ViewChanging)),
                Err(refusal) => Err(refusal),
            };
            match answer {
                Ok((renewal, version)) => {
                    // The access rules decide which waits are listed, so new rules must produce a new version.
                    versions.push(version.map(|version| version_of((version.0, edge.rules_generation()))));
                    renewals.push((session, Ok(renewal)));
                }
                Err(refusal) => {
                    versions.push(None);
                    renewals.push((session, Err(self.refusals.hide_hint_if_forwarded(refusal))));
                }
            }
        }

        // A large answer must wait for a permit, which bounds the memory used by all answers.
        if Renewal::are_large(renewals.iter().flat_map(|(_, renewal)| renewal)) {
            self.call.large.take().await;
        }
        Ok((renewals, versions))
    }

    pub(super) async fn on_renew_waits(&self, keep_alives: Vec<KeepAlive>) -> Result<RenewedWaits, Refusal> {
        let (renewals, is_near_quota) = tokio::join!(self.renewals(keep_alives), self.is_near_quota());
        let (renewals, versions) = renewals?;
        let spread_ms = self.edge.seats.spread_ms(self.names.is_some());
        let load = Load { spread_ms, is_crowded: is_near_quota || self.edge.state_summary.borrow().is_near_lock_limit };
        Ok(RenewedWaits { renewed: RenewedSessions { answers: limit_notices(renewals), load }, versions })
    }

    /// Lists the queued acquires that the access rules allow. The replica thread does other work between
    /// two pages.
    pub(super) async fn waits_of(&self, session: SessionId) -> Result<SessionWaits, Refusal> {
        self.edge.wait_for_primary().await;
        self.check_owner(session).await?;
        // If the rules change after this, the next renewal reports a different version.
        let rules = self.edge.rules_generation();
        let (mut reader, mut has_more) = self.read_waits(session, None).await?;
        if has_more {
            self.call.large.take().await;
        }
        while has_more {
            (reader, has_more) = self.read_waits(session, Some(reader)).await?;
        }
        let waits = reader.finish();
        Ok(SessionWaits { version: version_of((waits.version.0, rules)), ..waits })
    }

    async fn read_waits(
        &self,
        session: SessionId,
        reader: Option<WaitsReader>,
    ) -> Result<(WaitsReader, bool), Refusal> {
        let caller = self.caller.clone();
        let look = move |application: &mut LockApplication| {
            let machine = application.machine();
            // A replaced primary is missing the newest sessions.
            let missing = if machine.has_ended(session) { Refusal::SessionGone } else { Refusal::ViewChanging };
            let mut reader = reader.or_else(|| WaitsReader::new(machine, session)).ok_or(missing)?;
            let is_allowed = |name: &LockName| caller.authorize(Action::Acquire, name.as_str()).is_ok();
            let has_more = reader.read_page(machine, is_allowed);
            Ok((reader, has_more))
        };
        let (page, _) = self.visit_in_turn(look).await?;
        page
    }

    /// Waits for notices or questions while this member is the active primary. A view change that keeps the primary
    /// does not end the wait.
    pub(super) async fn next_mail(&self) -> Result<Mail, Refusal> {
        let edge = &self.edge;
        let mailbox = &self.connection_state.mailbox;
        let arrived = async {
            let mut stops = edge.callbacks.stop_signal();
            loop {
                edge.wait_for_primary().await;
                edge.check_serving()?;
                tokio::select! {
                    biased;
                    () = mailbox.wait() => if edge.not_serving_refusal().is_none() {
                        return Ok(());
                    },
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
    if sessions > SESSIONS_IN_CALL_MAX {
        return Err(Refusal::Invalid(format!(
            "too many sessions in one call ({sessions}); the limit is {SESSIONS_IN_CALL_MAX}"
        )));
    }
    Ok(())
}
