//! What one session sends on one connection, and when.
//!
//! A change of primary is harmless: unanswered requests go back to the outbox, and the next connection resends them
//! under the same numbers. The servers execute each number only once, because they replicate the session table. A lost
//! notice is harmless too; see [`wait_check`](crate::core::wait_check).
//!
//! It is also harmless if the server sends the session's notices to a dead connection, because revokes also arrive with
//! keep-alive answers. If such a revoke is new to the client and no notice follows, the client attaches the session
//! again (L16).

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{Outcome, Refusal, Renewed, Request, SessionId, SessionWaits, Submission};

use crate::core::clerk::ClerkEffect;
use crate::core::clock::Clocks;
use crate::core::connection::{CallKey, Connection, Priority};
use crate::core::outbox::{Batch, BatchId, Outbox, SUBMISSIONS_IN_FLIGHT};
use crate::core::search::Rejection;
use crate::core::session::nanoseconds;
use crate::core::session_events::{self, Stage};
use crate::core::shared_session::{LockTable, SharedSession};
use crate::core::wait_check::WaitCheck;

/// As a last resort, the client leaves a server that has not answered this many of a session's keep-alives.
const UNANSWERED_MAX: usize = 8;
/// How long to pause after a server reports that it is busy.
pub(crate) const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// How long to pause before asking again when a server did not end the session.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);
/// If the answer to a keep-alive contains a new revoke, a notice must follow within this time.
const NOTICE_GRACE: Duration = Duration::from_millis(200);
/// Minimum interval between two sweeps of a cache that is too large.
const FULL_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Why the client leaves a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The server has rejected a call. Its connection stays open.
    Rejected(Rejection),
    /// The connection is no longer usable, for this reason.
    Failed(String),
}

impl Departure {
    pub(crate) fn failed(reason: &str) -> Self {
        Departure::Failed(reason.to_owned())
    }

    pub(crate) fn reason(&self) -> &str {
        match self {
            Departure::Rejected(Rejection { answer, .. }) | Departure::Failed(answer) => answer,
        }
    }
}

impl From<Refusal> for Departure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            // The member would accept an attach on this connection, and then reject the call again.
            Refusal::Denied(_) | Refusal::Invalid(_) => Departure::Failed(refusal.to_string()),
            _ => Departure::Rejected(refusal.into()),
        }
    }
}

/// One session on one connection.
#[derive(Debug)]
pub(crate) struct Exchange {
    session: SessionId,
    /// Each unanswered submission.
    submissions: BTreeMap<BatchId, Vec<Request>>,
    pub(crate) wait_check: WaitCheck,
    /// Boot times, in ns.
    sweep_due_ns: u64,
    last_sweep_ns: u64,
    /// The boot time before which no submission is sent, in ns.
    hold_until_ns: u64,
    /// The boot time at which the session is attached again unless a notice arrives, in ns.
    attach_ns: Option<u64>,
    /// The boot time from which the server may be asked to end the session, in ns. `None` while such a request is
    /// unanswered.
    close_ns: Option<u64>,
    /// Whether the session is waiting for room on the connection, by [`Priority`].
    is_blocked: [bool; 2],
}

impl Exchange {
    /// Creates the exchange for a session that a server attached at boot time `now_ns`.
    pub(crate) fn new(locks: &impl SharedSession, now_ns: u64, connection: &Connection) -> Self {
        let session = locks.session().id();
        locks.session().on_connected();
        locks.recoveries().on_connected();
        let wait_check = WaitCheck::new(&locks.outbox().queued);
        Exchange {
            session,
            submissions: BTreeMap::new(),
            wait_check,
            sweep_due_ns: next_turn_ns(connection, now_ns, locks.table().sweep_interval()),
            last_sweep_ns: now_ns,
            hold_until_ns: 0,
            attach_ns: None,
            close_ns: Some(now_ns),
            is_blocked: [false; 2],
        }
    }

    /// Does the periodic work that is due.
    ///
    /// # Errors
    /// Fails if too many keep-alives are unanswered, in which case the client must leave the server.
    pub(crate) fn on_time(
        &mut self,
        locks: &impl SharedSession,
        now: Clocks,
        connection: &mut Connection,
    ) -> Result<(), Departure> {
        let now_ns = now.boot_ns;
        self.sweep_if_due(locks, now_ns, connection);

        // A renewal brought a new revoke, and no notice followed, so the notices may be going elsewhere (L16).
        if let Some(attach_ns) = self.attach_ns
            && now_ns >= attach_ns
        {
            self.attach_ns = None;
            connection.attach(self.session);
        }

        if now_ns >= keep_alive_ns(locks, connection) {
            let floor = locks.outbox().floor();
            let mut session = locks.session();
            if session.unanswered() >= UNANSWERED_MAX {
                return Err(Departure::failed("the member is not responding to lease renewals"));
            }
            connection.queue_keep_alive(session.keep_alive(now, floor));
        }
        Ok(())
    }

    /// Begins or continues a *sweep*, which releases cached locks that have been idle for too long or exceed the limit.
    fn sweep_if_due(&mut self, locks: &impl SharedSession, now_ns: u64, connection: &Connection) {
        let is_due = now_ns >= self.next_sweep_ns(locks);
        if is_due {
            self.last_sweep_ns = now_ns;
            self.sweep_due_ns = next_turn_ns(connection, now_ns, locks.table().sweep_interval());
        }
        // Each call examines only some of the locks, because this thread also renews the lease.
        if is_due || locks.table().is_sweeping() {
            locks.table().sweep();
        }
    }

    /// Sends the calls that are due, as long as the connection has room. `turn` is the queue in which the session
    /// waited for that room.
    pub(crate) fn send(
        &mut self,
        locks: &impl SharedSession,
        now_ns: u64,
        (connection, turn): (&mut Connection, Option<Priority>),
        effects: &mut Vec<ClerkEffect>,
    ) {
        // A turn is good for one call. Any other call needs room that no other session is waiting for.
        let mut has_room = turn.is_some() || connection.has_spare_room();
        if let Some(priority) = turn {
            self.is_blocked[priority as usize] = false;
        }
        while has_room {
            let Some((key, effect)) = self.next_call(locks, now_ns) else { return };
            connection.on_sent(self.session, key, now_ns);
            effects.push(effect);
            has_room = connection.has_spare_room();
        }

        // The session may have more to send, so it waits for a turn, at most once in each queue. A close or a release
        // is urgent, because other sessions may be waiting for its locks.
        let is_urgent = locks.stage() == Stage::Leaving || locks.outbox().is_urgent();
        let priority = if is_urgent { Priority::Urgent } else { Priority::Normal };
        if !self.is_blocked[priority as usize] {
            self.is_blocked[priority as usize] = true;
            connection.enqueue_blocked(self.session, priority);
        }
    }

    /// Takes the next call that is due, which the caller must send. The order is: recovery reports, the request to list
    /// waits, submissions, and the request to end the session.
    fn next_call(&mut self, locks: &impl SharedSession, now_ns: u64) -> Option<(CallKey, ClerkEffect)> {
        let session = self.session;
        if let Some(report) = locks.recoveries().report(now_ns, session) {
            return Some((CallKey::Report(report.dead), ClerkEffect::Report(report)));
        }
        if now_ns >= self.hold_until_ns && self.wait_check.should_request_list() {
            return Some((CallKey::Waits, ClerkEffect::ListWaits(session)));
        }
        let mut outbox = locks.outbox();
        if let Some((batch, submission)) = self.next_submission(&mut outbox, now_ns) {
            let tickets = outbox.tickets.of(&submission.requests);
            let effect = if tickets.is_empty() {
                ClerkEffect::Submit { batch, submission }
            } else {
                ClerkEffect::SubmitTickets { batch, submission, tickets }
            };
            return Some((CallKey::Submission(batch), effect));
        }
        drop(outbox);

        // `close_ns` is `None` while a close is unanswered, so that only one is in flight.
        let is_close_due = now_ns >= self.close_ns? && locks.stage() == Stage::Leaving;
        if !is_close_due {
            return None;
        }
        self.close_ns = None;
        Some((CallKey::Close, ClerkEffect::Close(session, locks.close_message())))
    }

    /// Takes the next submission, if one may be sent.
    pub(crate) fn next_submission(&mut self, outbox: &mut Outbox, now_ns: u64) -> Option<(BatchId, Submission)> {
        let may_send = self.submissions.len() < SUBMISSIONS_IN_FLIGHT && now_ns >= self.hold_until_ns;
        if !may_send {
            return None;
        }

        let Batch { id, floor, requests } = outbox.take()?;
        self.submissions.insert(id, requests.clone());
        Some((id, Submission { session: self.session, floor, requests }))
    }

    /// Handles the answer to a submission. If it was rejected, its requests go back to the outbox.
    ///
    /// # Errors
    /// Fails if the client must leave the server.
    pub(crate) fn on_submitted(
        &mut self,
        locks: &impl SharedSession,
        now_ns: u64,
        batch: BatchId,
        answer: Result<Vec<Outcome>, Refusal>,
    ) -> Result<(), Departure> {
        let Some(requests) = self.submissions.remove(&batch) else { return Ok(()) };
        match answer {
            Ok(outcomes) if outcomes.len() == requests.len() => {
                let (requests, outcomes) = locks.outbox().on_outcomes(batch, requests, outcomes);
                session_events::on_outcomes(locks, requests, outcomes);
                Ok(())
            }
            Ok(_) => Err(Departure::failed("the member sent the wrong number of responses; please report this bug")),
            Err(refusal) => {
                locks.outbox().on_unanswered(batch);
                self.on_refusal(locks, now_ns, refusal)
            }
        }
    }

    /// Handles the answer to the request to list waits.
    ///
    /// # Errors
    /// Fails if the client must leave the server.
    pub(crate) fn on_listed(
        &mut self,
        locks: &impl SharedSession,
        now_ns: u64,
        answer: Result<SessionWaits, Refusal>,
    ) -> Result<(), Departure> {
        match answer {
            Ok(waits) => {
                self.wait_check.on_listed(&waits, &mut locks.outbox().queued);
                Ok(())
            }
            Err(refusal) => {
                self.wait_check.on_refused();
                self.on_refusal(locks, now_ns, refusal)
            }
        }
    }

    /// Handles the answer to a keep-alive.
    pub(crate) fn on_renewed(&mut self, locks: &impl SharedSession, now: Clocks, renewed: Renewed) {
        if session_events::on_renewed(locks, now, renewed) {
            self.attach_ns.get_or_insert(now.boot_ns.saturating_add(nanoseconds(NOTICE_GRACE)));
        }
    }

    /// Records that notices for the session have arrived on the connection.
    pub(crate) fn on_notified(&mut self) {
        self.attach_ns = None;
    }

    /// Handles the answer to the request to end the session.
    ///
    /// # Errors
    /// Fails if the client must leave the server.
    pub(crate) fn on_closed(
        &mut self,
        locks: &impl SharedSession,
        now_ns: u64,
        answer: Result<(), Refusal>,
    ) -> Result<(), Departure> {
        if let Some(refusal) = answer.err().filter(|refusal| *refusal != Refusal::SessionGone) {
            locks.on_close_refused(refusal.clone());
            // Every server would give the same answer to an invalid or forbidden request.
            if !matches!(refusal, Refusal::Invalid(_) | Refusal::Denied(_)) {
                self.close_ns = Some(now_ns.saturating_add(nanoseconds(CLOSE_PAUSE)));
                return self.on_refusal(locks, now_ns, refusal);
            }
        }
        locks.end(Stage::Closed);
        Ok(())
    }

    /// Handles the rejection of one of the session's requests.
    ///
    /// # Errors
    /// Fails if the client must leave the server.
    pub(crate) fn on_refusal(
        &mut self,
        locks: &impl SharedSession,
        now_ns: u64,
        refusal: Refusal,
    ) -> Result<(), Departure> {
        match refusal {
            Refusal::Busy(_) => self.hold_until_ns = now_ns.saturating_add(nanoseconds(BUSY_PAUSE)),
            Refusal::SessionGone => locks.end(Stage::Lost),
            refusal => return Err(refusal.into()),
        }
        Ok(())
    }

    /// The next boot time at which [`Exchange::on_time`] or [`Exchange::send`] may have work to do, in ns. It may be in
    /// the past.
    pub(crate) fn next_ns(&self, locks: &impl SharedSession, now_ns: u64, connection: &Connection) -> u64 {
        let call_ns = self.next_call_ns(locks, now_ns);
        let always = self.next_sweep_ns(locks).min(keep_alive_ns(locks, connection));
        call_ns.into_iter().chain(self.attach_ns).fold(always, u64::min)
    }

    /// The earliest boot time at which a delayed call can be sent, in ns.
    fn next_call_ns(&self, locks: &impl SharedSession, now_ns: u64) -> Option<u64> {
        let hold_ns = if self.hold_until_ns > now_ns { Some(self.hold_until_ns) } else { None };
        let is_closing = self.close_ns.is_some() && locks.stage() == Stage::Leaving;
        let close_ns = if is_closing { self.close_ns } else { None };
        let report_ns = locks.recoveries().next_ns();

        // A session that is waiting for room can send nothing until its turn.
        if self.is_blocked.contains(&true) {
            return None;
        }
        [hold_ns, close_ns, report_ns].into_iter().flatten().min()
    }

    fn next_sweep_ns(&self, locks: &impl SharedSession) -> u64 {
        if locks.table().is_full() {
            self.sweep_due_ns.min(self.last_sweep_ns.saturating_add(nanoseconds(FULL_SWEEP_INTERVAL)))
        } else {
            self.sweep_due_ns
        }
    }
}

/// The boot time at which periodic work with this interval is next due, in ns.
fn next_turn_ns(connection: &Connection, now_ns: u64, interval: Duration) -> u64 {
    connection.align(now_ns.saturating_add(nanoseconds(interval)), nanoseconds(interval))
}

fn keep_alive_ns(locks: &impl SharedSession, connection: &Connection) -> u64 {
    let is_waiting = !locks.outbox().queued.is_empty();
    let session = locks.session();
    let interval_ns = session.renewal_interval_ns(is_waiting);
    connection.align(session.next_keep_alive_ns(interval_ns), interval_ns)
}
