//! One connection to one server: what its sessions share.
//!
//! The number of calls under way is limited for the whole connection, because a server accepts only
//! 256 of them. Sessions that find no room wait in the order of their arrival. Those that free something
//! have a queue of their own, which gets every second turn. Keep-alives have room of their own, so
//! requests never delay a renewal.
//!
//! The connection is *silent* if nothing has arrived for the silence timeout, although even a status call is waiting.
//! Its member may hang, or a firewall may have dropped it. A member that is merely slow to commit is not silent,
//! because a status call needs no commit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use lock_protocol::{KeepAlive, SESSIONS_IN_CALL_MAX, SessionId};

use crate::core::clock::after;
use crate::core::lateness::Lateness;
use crate::core::outbox::BatchId;
use crate::core::pace::Pace;
use crate::core::session::{SILENCE_MAX, nanoseconds};

/// Most submissions, lists of waits, reports and requests to end a session that are under way.
const CALLS_MAX: usize = 32;
/// Number of such calls from which users leave their requests to the clerk, which sends them in batches. One
/// user that takes one lock after the other stays below it: only its last release has no answer.
const CALLS_BUSY: usize = 2;
/// Most messages with keep-alives that are under way. Further keep-alives wait for the next answer,
/// which comes with the server's next tick, and then share one message.
const RENEWALS_MAX: usize = 16;
/// Sessions of one connection do their periodic work up to this part of its interval early, so that
/// they do it together.
const EARLY_PART: u64 = 4;

/// A call that needs room, among those of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallKey {
    Submission(BatchId),
    /// A report on the recovery of this dead session.
    Report(SessionId),
    Close,
    Waits,
}

/// A queue of sessions that wait for room among the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Normal,
    /// The session frees something.
    Urgent,
}

/// How a connection became the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It has opened the first session.
    Open,
    Reconnect,
}

/// How well the server answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Prompt,
    /// An answer is [late](crate::core::lateness). The client searches for another primary, but does not dial this one.
    Late,
    Silent,
}

/// The request of [`ClerkEffect::Attach`](crate::core::clerk::ClerkEffect::Attach) that is under way.
#[derive(Debug)]
struct Attaching {
    sessions: Vec<SessionId>,
    /// Boot time at which it was sent, ns.
    sent_ns: u64,
}

/// An open connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Sessions that the server has to be told about.
    unattached: BTreeSet<SessionId>,
    attaching: Option<Attaching>,
    /// Boot time before which a busy server is not asked to attach sessions, ns.
    attach_again_ns: Option<u64>,
    /// Whether the server has accepted a request to attach sessions, and so was the primary.
    is_primary: bool,
    /// Whether the server has accepted all sessions that existed when the connection was opened.
    is_serving: bool,
    /// Boot time at which each call under way was sent, ns.
    calls: BTreeMap<(SessionId, CallKey), u64>,
    /// Sessions that wait for room among the calls, by [`Priority`].
    blocked: [VecDeque<SessionId>; 2],
    last_turn: Priority,
    /// Keep-alives that are not sent yet. A session adds at most eight before it leaves the server.
    unsent: VecDeque<KeepAlive>,
    /// Boot time at which each unanswered message with keep-alives was sent, ns.
    renewals: VecDeque<u64>,
    /// Time after which the answer to such a message is due. A slow answer also raises it for those under way.
    pub(crate) renewal_due: Duration,
    /// Whether to ask the server for the members. Each new connection does, because a reconnect can mean that they are
    /// being replaced.
    pub(crate) needs_view: bool,
    /// Boot time of the question for the members that the server has not answered, and of its due answer, ns.
    members_ns: Option<(u64, u64)>,
    /// Sessions that wait for a lock or cache one.
    alert: BTreeSet<SessionId>,
    /// Time without an answer after which they need a probe. `None` while the client knows no other member to ask.
    pub(crate) probe_interval: Option<Duration>,
    /// Boot time of the last answer, ns.
    answered_ns: u64,
    /// Boot time at which anything last arrived, including notices, ns.
    pub(crate) heard_ns: u64,
    pub(crate) silence_timeout: Duration,
    /// Boot time at which the connection was opened, ns.
    pub(crate) opened_ns: u64,
    pub(crate) origin: Origin,
    pub(crate) is_shared: bool,
    lateness: Lateness,
}

impl Connection {
    /// A connection that has become the current one at this boot time, ns.
    pub(crate) fn new(now_ns: u64, sessions: BTreeSet<SessionId>, origin: Origin, pace: &Pace) -> Self {
        let mut lateness = Lateness::default();
        if origin == Origin::Reconnect {
            lateness.quiet_until_ns = after(now_ns, pace.quiet_time());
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
            unsent: VecDeque::new(),
            renewals: VecDeque::new(),
            renewal_due: SILENCE_MAX,
            needs_view: true,
            members_ns: None,
            alert: BTreeSet::new(),
            probe_interval: None,
            answered_ns: now_ns,
            heard_ns: now_ns,
            silence_timeout: SILENCE_MAX,
            opened_ns: now_ns,
            origin,
            lateness,
        }
    }

    /// Plans to attach a session, for the first time or again.
    pub(crate) fn attach(&mut self, session: SessionId) {
        self.unattached.insert(session);
    }

    /// Plans to attach all sessions again. The server serves when it has accepted them.
    pub(crate) fn attach_all(&mut self, sessions: impl Iterator<Item = SessionId>) {
        self.unattached.extend(sessions);
        self.is_serving = false;
    }

    /// Ends the pause after a busy server's refusal of an attach, if its time is over.
    pub(crate) fn expire_attach_pause(&mut self, now_ns: u64) {
        self.attach_again_ns.take_if(|again_ns| now_ns >= *again_ns);
    }

    /// Whether to ask the server to attach sessions. Until it serves, it is asked even without sessions, because new
    /// ones are opened only after its answer.
    pub(crate) fn is_attach_due(&self) -> bool {
        let may_ask = self.attaching.is_none() && self.attach_again_ns.is_none();
        may_ask && (!self.is_serving || !self.unattached.is_empty())
    }

    /// Takes as many unattached sessions as fit into one request.
    pub(crate) fn take_unattached(&mut self) -> Vec<SessionId> {
        std::iter::from_fn(|| self.unattached.pop_first()).take(SESSIONS_IN_CALL_MAX).collect()
    }

    /// The request to attach these sessions is under way.
    pub(crate) fn on_attach_sent(&mut self, sessions: Vec<SessionId>, now_ns: u64) {
        for session in &sessions {
            self.unattached.remove(session);
        }
        self.attaching = Some(Attaching { sessions, sent_ns: now_ns });
    }

    /// The server was too busy to attach sessions. It is asked again at this boot time, ns.
    pub(crate) fn on_attach_postponed(&mut self, again_ns: u64) {
        self.unattached.extend(self.attaching.take().into_iter().flat_map(|attaching| attaching.sessions));
        self.attach_again_ns = Some(again_ns);
    }

    /// The server has accepted the request to attach sessions. Returns them, and whether they are the
    /// last of those that existed when the connection was opened.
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

    /// Whether a session that has not waited may send a call.
    pub(crate) fn has_spare_room(&self) -> bool {
        self.has_room() && self.blocked.iter().all(VecDeque::is_empty)
    }

    /// Whether a user may send its request itself.
    pub(crate) fn is_free(&self) -> bool {
        self.calls.len() < CALLS_BUSY && self.has_spare_room()
    }

    pub(crate) fn on_sent(&mut self, session: SessionId, call: CallKey, now_ns: u64) {
        let knows_owner = self.is_primary || self.origin == Origin::Open;
        debug_assert!(self.has_room() && knows_owner, "a call needs room and a known session (L30)");
        self.calls.insert((session, call), now_ns);
    }

    pub(crate) fn on_answered(&mut self, session: SessionId, call: CallKey, now_ns: u64) {
        self.answered_ns = now_ns;
        if let (Some(sent_ns), CallKey::Submission(_)) = (self.calls.remove(&(session, call)), call) {
            self.lateness.on_answered(now_ns.saturating_sub(sent_ns));
        }
    }

    /// The session has calls to send, and waits for its turn.
    pub(crate) fn block(&mut self, session: SessionId, priority: Priority) {
        self.blocked[priority as usize].push_back(session);
    }

    /// The session whose turn it is, and the queue in which it has waited.
    pub(crate) fn unblock(&mut self) -> Option<(SessionId, Priority)> {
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

    /// Plans to send a keep-alive.
    pub(crate) fn renew(&mut self, keep_alive: KeepAlive) {
        self.unsent.push_back(keep_alive);
    }

    /// The keep-alives to send now.
    pub(crate) fn next_renewal(&mut self, now_ns: u64) -> Option<Vec<KeepAlive>> {
        if self.unsent.is_empty() || self.renewals.len() >= RENEWALS_MAX {
            return None;
        }
        let count = self.unsent.len().min(SESSIONS_IN_CALL_MAX);
        self.renewals.push_back(now_ns);
        Some(self.unsent.drain(..count).collect())
    }

    /// A message with keep-alives was answered. The server answers them in their order.
    pub(crate) fn on_renewed(&mut self, now_ns: u64) {
        self.answered_ns = now_ns;
        self.renewals.pop_front();
    }

    /// Boot time for periodic work that is due at `due_ns` and has this interval, ns.
    pub(crate) fn align(&self, due_ns: u64, interval_ns: u64) -> u64 {
        if !self.is_shared {
            return due_ns;
        }
        // All sessions round down to the same grid, which begins when the connection was opened.
        let early_ns = due_ns.saturating_sub(self.opened_ns).checked_rem(interval_ns / EARLY_PART);
        due_ns - early_ns.unwrap_or(0)
    }

    /// Whether this session waits for a lock or caches one.
    pub(crate) fn set_alert(&mut self, session: SessionId, is_alert: bool) {
        if is_alert {
            self.alert.insert(session);
        } else {
            self.alert.remove(&session);
        }
    }

    /// Boot time of the next status call, ns. One is sent halfway to a silence, to tell a slow server from a silent
    /// one.
    fn next_members_ns(&self) -> Option<u64> {
        if self.members_ns.is_some() {
            return None;
        }
        let halfway_ns = self.awaited_since_ns().map(|ns| ns.saturating_add(nanoseconds(self.silence_timeout / 2)));
        halfway_ns.into_iter().chain(self.next_probe_ns()).min()
    }

    /// Boot time of the next question for the members, which is also the probe, ns.
    fn next_probe_ns(&self) -> Option<u64> {
        if !self.is_primary {
            return None;
        }
        if self.needs_view {
            return Some(0);
        }
        if self.alert.is_empty() {
            return None;
        }
        Some(after(self.answered_ns, self.probe_interval?))
    }

    /// Whether to ask the server for the members now.
    pub(crate) fn asks_members(&mut self, now_ns: u64, pace: &Pace) -> bool {
        let is_due = self.next_members_ns().is_some_and(|next_ns| now_ns >= next_ns);
        if is_due {
            self.members_ns = Some((now_ns, after(now_ns, pace.status_slack())));
        }
        is_due
    }

    /// The server has answered the question for the members.
    pub(crate) fn on_members(&mut self, now_ns: u64) {
        let Some((sent_ns, _)) = self.members_ns.take() else { return };
        self.answered_ns = now_ns;
        self.needs_view = false;
        self.lateness.on_status(now_ns.saturating_sub(sent_ns));
    }

    /// Next boot time at which the connection has something to send, ns. It may be in the past.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.attach_again_ns.into_iter().chain(self.next_members_ns()).min()
    }

    pub(crate) fn health(&self, now_ns: u64, pace: &Pace) -> Health {
        if self.silent_ns().is_some_and(|silent_ns| now_ns >= silent_ns) {
            Health::Silent
        } else if self.late_ns(pace).is_some_and(|late_ns| now_ns >= late_ns) {
            Health::Late
        } else {
            Health::Prompt
        }
    }

    /// Boot time from which the connection is silent if nothing arrives, ns.
    pub(crate) fn silent_ns(&self) -> Option<u64> {
        let (status_ns, _) = self.members_ns?;
        let timeout_ns = nanoseconds(self.silence_timeout);
        // After a pause of this process, the status call still gets its time.
        Some(self.awaited_since_ns()?.saturating_add(timeout_ns).max(status_ns.saturating_add(timeout_ns / 2)))
    }

    /// Boot time since which the client has waited for an answer and received nothing, ns.
    fn awaited_since_ns(&self) -> Option<u64> {
        Some(self.oldest_call_ns()?.max(self.heard_ns))
    }

    /// Boot time at which the oldest unanswered call was sent, ns.
    pub(crate) fn oldest_call_ns(&self) -> Option<u64> {
        let attach_ns = self.attaching.as_ref().map(|attaching| attaching.sent_ns);
        let status_ns = self.members_ns.map(|(sent_ns, _)| sent_ns);
        let others = [attach_ns, self.renewals.front().copied(), status_ns].into_iter().flatten();
        self.calls.values().copied().chain(others).min()
    }

    /// Boot time from which the connection is late if no answer arrives, ns.
    pub(crate) fn late_ns(&self, pace: &Pace) -> Option<u64> {
        // Only the first attach can be late. An overloaded primary gets another after each silence, and would then
        // cause a new search at once.
        let attach_ns = match &self.attaching {
            Some(attaching) if !self.is_primary => Some(attaching.sent_ns),
            _ => None,
        };
        let renewal_ns = self.renewals.front().map(|sent_ns| after(*sent_ns, self.renewal_due));
        let status_ns = self.members_ns.map(|(_, due_ns)| due_ns);
        let others = [attach_ns, renewal_ns, status_ns].into_iter().flatten();
        let due_ns = self.calls.values().copied().chain(others).min()?;
        Some(self.lateness.late_ns(due_ns, pace))
    }
}
