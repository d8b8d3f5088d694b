//! The state that sessions share on one connection to one server.
//!
//! The number of calls in flight is limited for the whole connection, because a server accepts only 256. Sessions that
//! find no room wait in order of arrival. Those that free something have their own queue, which gets every second turn.
//! Keep-alives have their own allowance, so requests never delay a renewal.
//!
//! The connection is *silent* if nothing has arrived within the silence timeout, even though a status call is
//! outstanding. Its member may be hung, or a firewall may have dropped it. A member that is merely slow to commit is
//! not silent, because a status call needs no commit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use lock_protocol::{KeepAlive, SESSIONS_IN_CALL_MAX, SessionId};

use crate::core::clock::after;
use crate::core::lateness::ResponseTimes;
use crate::core::outbox::BatchId;
use crate::core::pace::Pace;
use crate::core::session::{SILENCE_MAX, nanoseconds};

/// Maximum number of calls in flight, counting submissions, wait listings, reports and requests to end a session.
const CALLS_MAX: usize = 32;
/// Once this many such calls are in flight, users leave their requests to the clerk, which sends them in batches. A
/// single user that takes one lock after another stays below this, because only its last release is unanswered.
const BUSY_CALLS_THRESHOLD: usize = 2;
/// Maximum number of keep-alive messages in flight. Further keep-alives wait for the next answer, which comes with the
/// server's next tick, and then share one message.
const RENEWALS_MAX: usize = 16;
/// Sessions on one connection do their periodic work early by up to one part in this many of its interval, so that they
/// do it together.
const EARLY_WORK_DIVISOR: u64 = 4;

/// Identifies a call that needs room, among its session's calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallKey {
    Submission(BatchId),
    /// A report on the recovery of this dead session.
    Report(SessionId),
    Close,
    Waits,
}

/// A queue of sessions that are waiting for room to make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Normal,
    /// The session is freeing something.
    Urgent,
}

/// How a connection became the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It opened the first session.
    Open,
    Reconnect,
}

/// How well the server is responding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Responsive,
    /// An answer is [late](crate::core::lateness). The client searches for another primary, but does not redial this
    /// one.
    Late,
    Silent,
}

/// The [`ClerkEffect::Attach`](crate::core::clerk::ClerkEffect::Attach) request that is in flight.
#[derive(Debug)]
struct Attaching {
    sessions: Vec<SessionId>,
    /// The boot time at which it was sent, in ns.
    sent_ns: u64,
}

/// An open connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Sessions that the server has to be told about.
    unattached: BTreeSet<SessionId>,
    attaching: Option<Attaching>,
    /// The boot time before which a busy server is not asked to attach sessions again, in ns.
    attach_again_ns: Option<u64>,
    /// Whether the server has accepted a request to attach sessions, and so was the primary.
    is_primary: bool,
    /// Whether the server has accepted all sessions that existed when the connection was opened.
    is_serving: bool,
    /// The boot time at which each call in flight was sent, in ns.
    calls: BTreeMap<(SessionId, CallKey), u64>,
    /// Sessions that are waiting for room to make a call, by [`Priority`].
    blocked: [VecDeque<SessionId>; 2],
    last_turn: Priority,
    /// Keep-alives that have not been sent yet. A session adds at most eight before it leaves the server.
    unsent_keep_alives: VecDeque<KeepAlive>,
    /// The boot time at which each unanswered keep-alive message was sent, in ns.
    renewals: VecDeque<u64>,
    /// How long until the answer to such a message is due. A slow answer also raises this for messages already in
    /// flight.
    pub(crate) renewal_due_delay: Duration,
    /// Whether to ask the server for the member list. Every new connection does, because a reconnect can mean that
    /// members are being replaced.
    pub(crate) needs_view: bool,
    /// The boot times at which the unanswered member list request was sent and its answer is due, in ns.
    members_ns: Option<(u64, u64)>,
    /// Sessions that are waiting for a lock or caching one.
    alert_sessions: BTreeSet<SessionId>,
    /// How long they can go without an answer before they need a probe. `None` while the client knows no other member
    /// to ask.
    pub(crate) probe_interval: Option<Duration>,
    /// The boot time of the last answer, in ns.
    last_answer_ns: u64,
    /// The boot time at which anything last arrived, including notices, in ns.
    pub(crate) last_received_ns: u64,
    pub(crate) silence_timeout: Duration,
    /// The boot time at which the connection was opened, in ns.
    pub(crate) opened_ns: u64,
    pub(crate) origin: Origin,
    pub(crate) is_shared: bool,
    response_times: ResponseTimes,
}

impl Connection {
    /// Creates the state for a connection that became the current one at boot time `now_ns`.
    pub(crate) fn new(now_ns: u64, sessions: BTreeSet<SessionId>, origin: Origin, pace: &Pace) -> Self {
        let mut lateness = ResponseTimes::default();
        if origin == Origin::Reconnect {
            lateness.quiet_until_ns = after(now_ns, pace.reconnect_storm_duration());
        }
        Connection {
            is_shared: sessions.len() > 1,
            unattached: sessions,
            attaching: None,
            attach_again_ns: None,
            is_primary: false,
            is_serving: false,
            calls: BTreeMap::new(),
            blocked: Default::default(),
            last_turn: Priority::Normal,
            unsent_keep_alives: VecDeque::new(),
            renewals: VecDeque::new(),
            renewal_due_delay: SILENCE_MAX,
            needs_view: true,
            members_ns: None,
            alert_sessions: BTreeSet::new(),
            probe_interval: None,
            last_answer_ns: now_ns,
            last_received_ns: now_ns,
            silence_timeout: SILENCE_MAX,
            opened_ns: now_ns,
            origin,
            response_times: lateness,
        }
    }

    /// Schedules a session to be attached, for the first time or again.
    pub(crate) fn attach(&mut self, session: SessionId) {
        self.unattached.insert(session);
    }

    /// Schedules all sessions to be attached again. The server counts as serving once it has accepted them.
    pub(crate) fn attach_all(&mut self, sessions: impl Iterator<Item = SessionId>) {
        self.unattached.extend(sessions);
        self.is_serving = false;
    }

    /// Ends the pause that follows a busy server's rejection of an attach, if it has elapsed.
    pub(crate) fn expire_attach_pause(&mut self, now_ns: u64) {
        self.attach_again_ns.take_if(|again_ns| now_ns >= *again_ns);
    }

    /// Whether to ask the server to attach sessions. Until it is serving, it is asked even if there are no sessions,
    /// because new ones are opened only after it answers.
    pub(crate) fn is_attach_due(&self) -> bool {
        let may_ask = self.attaching.is_none() && self.attach_again_ns.is_none();
        may_ask && (!self.is_serving || !self.unattached.is_empty())
    }

    /// Takes as many unattached sessions as fit into one request.
    pub(crate) fn take_unattached(&mut self) -> Vec<SessionId> {
        std::iter::from_fn(|| self.unattached.pop_first()).take(SESSIONS_IN_CALL_MAX).collect()
    }

    /// Records that the request to attach these sessions is in flight.
    pub(crate) fn on_attach_sent(&mut self, sessions: Vec<SessionId>, now_ns: u64) {
        for session in &sessions {
            self.unattached.remove(session);
        }
        self.attaching = Some(Attaching { sessions, sent_ns: now_ns });
    }

    /// Records that the server was too busy to attach sessions. It is asked again at boot time `again_ns`.
    pub(crate) fn on_attach_postponed(&mut self, again_ns: u64) {
        self.unattached.extend(self.attaching.take().into_iter().flat_map(|attaching| attaching.sessions));
        self.attach_again_ns = Some(again_ns);
    }

    /// Records that the server accepted the request to attach sessions. Returns them, and whether they are the last of
    /// those that existed when the connection was opened.
    pub(crate) fn on_attached(&mut self) -> (Vec<SessionId>, bool) {
        let begins_to_serve = !self.is_serving && self.unattached.is_empty();
        self.is_primary = true;
        self.is_serving = self.is_serving || begins_to_serve;
        (self.attaching.take().map(|attaching| attaching.sessions).unwrap_or_default(), begins_to_serve)
    }

    /// Whether another call may be sent.
    pub(crate) fn has_room(&self) -> bool {
        self.calls.len() < CALLS_MAX
    }

    /// Whether a session that has not been waiting may send a call.
    pub(crate) fn has_spare_room(&self) -> bool {
        self.has_room() && self.blocked.iter().all(VecDeque::is_empty)
    }

    /// Whether a user may send its request itself.
    pub(crate) fn is_free(&self) -> bool {
        self.calls.len() < BUSY_CALLS_THRESHOLD && self.has_spare_room()
    }

    pub(crate) fn on_sent(&mut self, session: SessionId, call: CallKey, now_ns: u64) {
        let knows_owner = self.is_primary || self.origin == Origin::Open;
        debug_assert!(self.has_room() && knows_owner, "a call needs room and a known session (L30)");
        self.calls.insert((session, call), now_ns);
    }

    pub(crate) fn on_answered(&mut self, session: SessionId, call: CallKey, now_ns: u64) {
        self.last_answer_ns = now_ns;
        if let (Some(sent_ns), CallKey::Submission(_)) = (self.calls.remove(&(session, call)), call) {
            self.response_times.on_answered(now_ns.saturating_sub(sent_ns));
        }
    }

    /// Queues a session that has calls to send until its turn comes.
    pub(crate) fn enqueue_blocked(&mut self, session: SessionId, priority: Priority) {
        self.blocked[priority as usize].push_back(session);
    }

    /// The session whose turn it is, and the queue it was waiting in.
    pub(crate) fn dequeue_blocked(&mut self) -> Option<(SessionId, Priority)> {
        if !self.has_room() {
            return None;
        }
        let order = match self.last_turn {
            Priority::Normal => [Priority::Urgent, Priority::Normal],
            Priority::Urgent => [Priority::Normal, Priority::Urgent],
        };
        for queue in order {
            if let Some(session) = self.blocked[queue as usize].pop_front() {
                self.last_turn = queue;
                return Some((session, queue));
            }
        }
        None
    }

    /// Queues a keep-alive.
    pub(crate) fn queue_keep_alive(&mut self, keep_alive: KeepAlive) {
        self.unsent_keep_alives.push_back(keep_alive);
    }

    /// The keep-alives to send now.
    pub(crate) fn next_renewal(&mut self, now_ns: u64) -> Option<Vec<KeepAlive>> {
        if self.unsent_keep_alives.is_empty() || self.renewals.len() >= RENEWALS_MAX {
            return None;
        }
        let count = self.unsent_keep_alives.len().min(SESSIONS_IN_CALL_MAX);
        self.renewals.push_back(now_ns);
        Some(self.unsent_keep_alives.drain(..count).collect())
    }

    /// Records that a keep-alive message was answered. The server answers them in order.
    pub(crate) fn on_renewed(&mut self, now_ns: u64) {
        self.last_answer_ns = now_ns;
        self.renewals.pop_front();
    }

    /// The boot time, in ns, at which to do periodic work that is due at `due_ns` and has this interval.
    pub(crate) fn align(&self, due_ns: u64, interval_ns: u64) -> u64 {
        if !self.is_shared {
            return due_ns;
        }
        // All sessions round down to the same grid, which starts when the connection was opened.
        let early_ns = due_ns.saturating_sub(self.opened_ns).checked_rem(interval_ns / EARLY_WORK_DIVISOR);
        due_ns - early_ns.unwrap_or(0)
    }

    /// Sets whether this session is waiting for a lock or caching one.
    pub(crate) fn set_alert(&mut self, session: SessionId, is_alert: bool) {
        if is_alert {
            self.alert_sessions.insert(session);
        } else {
            self.alert_sessions.remove(&session);
        }
    }

    /// The boot time of the next status call, in ns. One is sent halfway through the silence timeout, to tell a slow
    /// server from a silent one.
    fn next_members_ns(&self) -> Option<u64> {
        if self.members_ns.is_some() {
            return None;
        }
        let halfway_ns = self.awaited_since_ns().map(|ns| ns.saturating_add(nanoseconds(self.silence_timeout / 2)));
        halfway_ns.into_iter().chain(self.next_probe_ns()).min()
    }

    /// The boot time of the next member list request, which doubles as the probe, in ns.
    fn next_probe_ns(&self) -> Option<u64> {
        if !self.is_primary {
            return None;
        }
        if self.needs_view {
            return Some(0);
        }
        if self.alert_sessions.is_empty() {
            return None;
        }
        Some(after(self.last_answer_ns, self.probe_interval?))
    }

    /// Whether to ask the server for the member list now.
    pub(crate) fn should_request_members(&mut self, now_ns: u64, pace: &Pace) -> bool {
        let is_due = self.next_members_ns().is_some_and(|next_ns| now_ns >= next_ns);
        if is_due {
            self.members_ns = Some((now_ns, after(now_ns, pace.status_slack())));
        }
        is_due
    }

    /// Records that the server has answered the member list request.
    pub(crate) fn on_members(&mut self, now_ns: u64) {
        let Some((sent_ns, _)) = self.members_ns.take() else { return };
        self.last_answer_ns = now_ns;
        self.needs_view = false;
        self.response_times.on_status(now_ns.saturating_sub(sent_ns));
    }

    /// The next boot time at which the connection has something to send, in ns. It may be in the past.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.attach_again_ns.into_iter().chain(self.next_members_ns()).min()
    }

    pub(crate) fn health(&self, now_ns: u64, pace: &Pace) -> Health {
        if self.silence_deadline_ns().is_some_and(|silent_ns| now_ns >= silent_ns) {
            Health::Silent
        } else if self.late_at_ns(pace).is_some_and(|late_at_ns| now_ns >= late_at_ns) {
            Health::Late
        } else {
            Health::Responsive
        }
    }

    /// The boot time at which the connection becomes silent if nothing arrives, in ns.
    pub(crate) fn silence_deadline_ns(&self) -> Option<u64> {
        let (status_ns, _) = self.members_ns?;
        let timeout_ns = nanoseconds(self.silence_timeout);
        // If this process was paused, the status call still gets its full time.
        Some(self.awaited_since_ns()?.saturating_add(timeout_ns).max(status_ns.saturating_add(timeout_ns / 2)))
    }

    /// The boot time since which the client has been waiting for an answer without receiving anything, in ns.
    fn awaited_since_ns(&self) -> Option<u64> {
        Some(self.oldest_call_ns()?.max(self.last_received_ns))
    }

    /// The boot time at which the oldest unanswered call was sent, in ns.
    pub(crate) fn oldest_call_ns(&self) -> Option<u64> {
        let attach_ns = self.attaching.as_ref().map(|attaching| attaching.sent_ns);
        let status_ns = self.members_ns.map(|(sent_ns, _)| sent_ns);
        let others = [attach_ns, self.renewals.front().copied(), status_ns].into_iter().flatten();
        self.calls.values().copied().chain(others).min()
    }

    /// The boot time at which the connection becomes late if no answer arrives, in ns.
    pub(crate) fn late_at_ns(&self, pace: &Pace) -> Option<u64> {
        // Only the first attach can be late. An overloaded primary gets another after every silence, which would
        // otherwise trigger a new search immediately.
        let attach_ns = match &self.attaching {
            Some(attaching) if !self.is_primary => Some(attaching.sent_ns),
            _ => None,
        };
        let renewal_ns = self.renewals.front().map(|sent_ns| after(*sent_ns, self.renewal_due_delay));
        let status_ns = self.members_ns.map(|(_, due_ns)| due_ns);
        let others = [attach_ns, renewal_ns, status_ns].into_iter().flatten();
        let due_ns = self.calls.values().copied().chain(others).min()?;
        Some(self.response_times.late_at_ns(due_ns, pace))
    }
}
