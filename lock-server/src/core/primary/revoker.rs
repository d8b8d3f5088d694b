//! The revoker: tells sessions that others are waiting for their locks, that an operator has forcibly released a lock,
//! and which dead sessions they must recover. It repeats each notice until an op makes it obsolete.
//!
//! Why this is safe: the revoker can lose everything it knows without harm. It only remembers which sessions had
//! notices and when to check them again, and each check derives the notices from the machine's state. New revokes are
//! sent immediately, without a check. An obsolete revoke does no harm, because it identifies its grant. If an event, a
//! call or a connection is lost, the next check makes up for it. At most one call per client is in flight.
//!
//! The revoker reads the machine in two ways, both paged. A *check* reads the notices of some sessions. To *derive* is
//! to read the revokes of all sessions, which finds the sessions that need a check.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use lock_protocol::{LockName, NOTICES_MAX, Notice, SessionId};

use super::{CALL_LOST_TIMEOUT, Call};
use crate::core::machine::{Machine, Revoke};

/// Delay before a revoke is repeated. It starts at the lower bound and doubles up to the upper one.
const REPEAT_DELAY: RangeInclusive<Duration> = Duration::from_millis(250)..=Duration::from_secs(2);
/// Delay between two pages of a session's revokes.
const NEXT_PAGE_DELAY: Duration = Duration::from_millis(10);
/// Maximum number of new notices buffered for a session while a call to it is in flight. The next check finds the rest.
const UNSENT_MAX: usize = 4 * NOTICES_MAX;
/// Maximum number of sessions looked at in one visit to the replica thread, which then takes at most a few ms.
const CHECKED_SESSIONS_MAX: usize = 16;
/// Maximum number of revokes derived in one visit to the replica thread.
const DERIVE_MAX: usize = 1024;
/// The starting position for deriving all revokes. No revoke precedes it.
const FIRST_PAGE: Option<(SessionId, LockName)> = None;

/// An event for the revoker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevokerEvent {
    /// This member has become the active primary, so all revokes must be derived.
    Serving,
    /// This member is no longer the active primary.
    Stopped,
    /// New revokes, each with whether the holder already knows from its grant that others are waiting; see
    /// [`super::news`].
    Revokes(Vec<(Revoke, bool)>),
    /// Widely held locks that have to be given up; see [`super::news`].
    WidelyHeld(Vec<LockName>),
    /// Forced releases and recoveries; see [`super::news`].
    Notices(Vec<(SessionId, Notice)>),
    /// Events were lost, so all revokes must be derived.
    Lost,
    /// A connection has attached the session.
    Connected(SessionId),
    /// The call with this number to this session has completed.
    CallEnded(SessionId, u64),
}

/// What the driver has to do for the revoker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Wake all clients that are waiting for notices, so that they look for the primary.
    WakeClients,
    /// Call the client, and either report the completion as [`RevokerEvent::CallEnded`] or call
    /// [`Revoker::not_connected`] immediately.
    Call(Call),
    /// Call [`Machine::outstanding_revokes`] with these arguments, and then [`Revoker::on_derived`]
    /// before anything else.
    Derive {
        /// The last revoke of the previous page.
        after: Option<(SessionId, LockName)>,
        /// Maximum number of revokes to return.
        limit: usize,
    },
    /// Call [`read_pages`], and then [`Revoker::on_pages_read`] before anything else.
    ReadPages(Vec<PageRequest>),
}

/// A page of a session's revokes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// Session whose revokes are wanted.
    pub session: SessionId,
    /// The last name of the previous page; `None` for the first page.
    pub after: Option<LockName>,
}

/// The revoker.
#[derive(Debug, Default)]
pub struct Revoker {
    pending: BTreeMap<SessionId, PendingSession>,
    schedule: BTreeSet<(Duration, SessionId)>,
    /// Sessions with new notices.
    sessions_with_unsent: BTreeSet<SessionId>,
    /// Calls to make, each with a page of notices.
    calls: VecDeque<Call>,
    /// Set while all revokes are being derived. Holds the last revoke found, or [`FIRST_PAGE`].
    deriving: Option<Option<(SessionId, LockName)>>,
    /// Whether events were lost in the meantime, so that all revokes must be derived once more.
    derives_again: bool,
    /// Widely held locks whose holders must be notified, each with the last holder notified so far.
    widely_held: BTreeMap<LockName, SessionId>,
    must_wake_clients: bool,
    last_call: u64,
}

/// A session with notices.
#[derive(Debug)]
struct PendingSession {
    /// Notices that have not been sent yet.
    unsent: Vec<Notice>,
    /// The session's time in `schedule`.
    check_at: Duration,
    backoff: Duration,
    /// The last name of the previous page. `None` if the next page is the first one.
    after: Option<LockName>,
    /// The number of the call in flight, and when it counts as lost.
    in_flight: Option<(u64, Duration)>,
}

impl Revoker {
    /// Records the work that an event causes. [`Revoker::next_action`] returns that work.
    pub fn on_event(&mut self, now: Duration, event: RevokerEvent) {
        match event {
            RevokerEvent::Serving => self.derive_all(),
            // Finish the current round first. If every lost event started a new round, a client that causes many of
            // them could keep the last revokes from ever being found.
            RevokerEvent::Lost if self.deriving.is_some() => self.derives_again = true,
            RevokerEvent::Lost => self.deriving = Some(FIRST_PAGE),
            // Call numbers are not reset, so that the late completion of an old call cannot match a new one.
            RevokerEvent::Stopped => {
                *self = Revoker { must_wake_clients: true, last_call: self.last_call, ..Revoker::default() };
            }
            RevokerEvent::Revokes(revokes) => {
                for (revoke, told_by_grant) in revokes {
                    let session = revoke.session;
                    // A holder that learned about the waiters from its grant releases the lock on its own. It still
                    // needs a check, which sends the revoke later if the lock stays held.
                    let notice = if told_by_grant { None } else { Some(revoke.into()) };
                    self.on_notice(now, session, notice);
                }
            }
            // If the revoker is already notifying this lock's holders, it continues with the next one. Those already
            // notified will release the lock anyway.
            RevokerEvent::WidelyHeld(names) => {
                for name in names {
                    // No session has id 0, so a new entry starts at the first holder.
                    self.widely_held.entry(name).or_insert(SessionId(0));
                }
            }
            RevokerEvent::Notices(notices) => {
                for (session, notice) in notices {
                    self.on_notice(now, session, Some(notice));
                }
            }
            RevokerEvent::Connected(session) => self.schedule_check(session, now),
            RevokerEvent::CallEnded(session, number) => self.on_call_ended(session, number),
        }
    }

    /// Allows the next call to the session, with any notices that have arrived in the meantime.
    fn on_call_ended(&mut self, session: SessionId, number: u64) {
        // If this call was given up as lost, a later one may be in flight.
        if let Some(asked) = self.pending.get_mut(&session)
            && asked.in_flight.is_some_and(|(under_way, _)| under_way == number)
        {
            asked.in_flight = None;
        }
        self.sessions_with_unsent.insert(session);
    }

    /// Returns the next thing to do. Call this until it returns `None`.
    pub fn next_action(&mut self, now: Duration) -> Option<Action> {
        if self.must_wake_clients {
            self.must_wake_clients = false;
            return Some(Action::WakeClients);
        }
        if let Some(call) = self.calls.pop_front() {
            return Some(Action::Call(call));
        }
        if let Some(after) = &self.deriving {
            return Some(Action::Derive { after: after.clone(), limit: DERIVE_MAX });
        }
        if let Some(call) = self.next_unsent_call(now) {
            return Some(Action::Call(call));
        }
        // The revokes of widely held locks are ordered by name, so this page begins with the lock's next holder.
        if let Some((name, last)) = self.widely_held.first_key_value() {
            return Some(Action::Derive { after: Some((*last, name.clone())), limit: DERIVE_MAX });
        }

        // Scheduled checks, which repeat notices, come after all new work.
        let wanted = self.due_checks(now);
        if wanted.is_empty() { None } else { Some(Action::ReadPages(wanted)) }
    }

    /// Requests the next page of notices for each session whose check is due, up to [`CHECKED_SESSIONS_MAX`] sessions.
    fn due_checks(&self, now: Duration) -> Vec<PageRequest> {
        let due = self.schedule.iter().take_while(|(at, _)| *at <= now).take(CHECKED_SESSIONS_MAX);
        let wanted = due.map(|&(_, session)| {
            let after = self.pending.get(&session).and_then(|asked| asked.after.clone());
            PageRequest { session, after }
        });
        wanted.collect()
    }

    /// The next [`Action::Call`] with unsent notices. It does not need to read the machine.
    fn next_unsent_call(&mut self, now: Duration) -> Option<Call> {
        while let Some(session) = self.sessions_with_unsent.pop_first() {
            if let Some(call) = self.call_with_unsent(now, session) {
                return Some(call);
            }
        }
        None
    }

    /// When to call [`Revoker::next_action`] even if there is no event.
    pub fn due(&self) -> Option<Duration> {
        self.schedule.first().map(|(at, _)| *at)
    }

    /// Reports that the session has no connection. The notices are sent when it connects.
    pub fn not_connected(&mut self, session: SessionId) {
        if let Some(asked) = self.pending.get_mut(&session) {
            asked.in_flight = None;
            asked.unsent.clear();
        }
    }

    /// Takes the result of [`Action::Derive`], which is `None` if the replica thread was too busy. Some sessions are
    /// then missed, but they get their notices when they connect, and with their keep-alives.
    pub fn on_derived(&mut self, now: Duration, revokes: Option<Vec<Revoke>>) {
        let revokes = revokes.unwrap_or_default();
        let is_last = revokes.len() < DERIVE_MAX;
        if self.deriving.is_none() {
            return self.on_widely_held_derived(now, revokes, is_last);
        }

        if !is_last && let Some(last) = revokes.last() {
            self.deriving = Some(Some((last.session, last.name.clone())));
        } else if self.derives_again {
            self.derives_again = false;
            self.deriving = Some(FIRST_PAGE);
        } else {
            self.deriving = None;
        }

        for session in revokes.into_iter().map(|revoke| revoke.session).collect::<BTreeSet<_>>() {
            self.schedule_check(session, now);
        }
    }

    /// Notifies the holders of the widely held lock whose revokes were derived. The page can also contain holders of
    /// other locks.
    fn on_widely_held_derived(&mut self, now: Duration, revokes: Vec<Revoke>, is_last: bool) {
        let Some((lock, _)) = self.widely_held.pop_first() else { return };
        if let Some(last) = revokes.last().filter(|last| !is_last && last.name == lock) {
            self.widely_held.insert(lock.clone(), last.session);
        }
        for revoke in revokes.into_iter().filter(|revoke| revoke.name == lock) {
            let session = revoke.session;
            self.on_notice(now, session, Some(revoke.into()));
        }
    }

    /// Takes the result of [`Action::ReadPages`]: a page for each session, or `None` if the replica thread was too
    /// busy.
    pub fn on_pages_read(&mut self, now: Duration, wanted: Vec<PageRequest>, pages: Option<Vec<Vec<Notice>>>) {
        let Some(pages) = pages else {
            for PageRequest { session, .. } in wanted {
                self.schedule_check(session, now + *REPEAT_DELAY.start());
            }
            return;
        };
        for (wanted, page) in wanted.iter().zip(pages) {
            self.on_page(now, wanted, page);
        }
    }

    /// Schedules a check of a session that has a notice. If `notice` is given, it is also sent immediately.
    fn on_notice(&mut self, now: Duration, session: SessionId, notice: Option<Notice>) {
        self.sessions_with_unsent.insert(session);

        // A new notice must not delay a check that is already scheduled.
        let at = now + *REPEAT_DELAY.start();
        let at = self.pending.get(&session).map_or(at, |asked| asked.check_at.min(at));
        self.schedule_check(session, at);

        let Some(asked) = self.pending.get_mut(&session) else { return };
        asked.backoff = *REPEAT_DELAY.start();
        if let Some(notice) = notice
            && asked.unsent.len() < UNSENT_MAX
        {
            asked.unsent.push(notice);
        }
    }

    /// Reschedules the check of the session to this time.
    fn schedule_check(&mut self, session: SessionId, at: Duration) {
        let new = || PendingSession {
            unsent: Vec::new(),
            check_at: at,
            backoff: *REPEAT_DELAY.start(),
            after: None,
            in_flight: None,
        };
        let asked = self.pending.entry(session).or_insert_with(new);
        self.schedule.remove(&(asked.check_at, session));
        asked.check_at = at;
        self.schedule.insert((at, session));
    }

    /// Starts deriving all revokes. Each session that has one is looked at as soon as it is found.
    fn derive_all(&mut self) {
        self.pending.clear();
        self.schedule.clear();
        self.calls.clear();
        self.widely_held.clear();
        self.deriving = Some(FIRST_PAGE);
    }

    /// Returns a call with new notices, or `None` if there are none or another call to the client is in flight. This
    /// method is called again when that call completes.
    fn call_with_unsent(&mut self, now: Duration, session: SessionId) -> Option<Call> {
        let asked = self.pending.get_mut(&session)?;
        if asked.unsent.is_empty() || asked.is_in_flight(now) {
            return None;
        }
        let rest = asked.unsent.split_off(asked.unsent.len().min(NOTICES_MAX));
        let notices = std::mem::replace(&mut asked.unsent, rest);
        self.call(now, session, notices)
    }

    fn call(&mut self, now: Duration, session: SessionId, notices: Vec<Notice>) -> Option<Call> {
        let asked = self.pending.get_mut(&session)?;
        self.last_call += 1;
        asked.in_flight = Some((self.last_call, now + CALL_LOST_TIMEOUT));
        Some(Call { session, number: self.last_call, notices })
    }

    /// Sends a page of notices. After a full page, the next one follows soon. After the last page, it starts over from
    /// the first, with a delay that doubles each time.
    fn on_page(&mut self, now: Duration, wanted: &PageRequest, notices: Vec<Notice>) {
        let session = wanted.session;
        // Only an empty first page shows that the session has no notices left.
        if notices.is_empty() && wanted.after.is_none() {
            return self.forget(session);
        }
        let Some(asked) = self.pending.get_mut(&session) else { return };

        // Only one call may be in flight, so this page is dropped. The next check reads it again.
        if asked.is_in_flight(now) {
            let wait = asked.back_off();
            return self.schedule_check(session, now + wait);
        }

        // Revokes come last, and the other notices are too few to fill a page, so a full page ends with a revoke, and
        // the next page begins after that lock's name.
        asked.after = match notices.last() {
            Some(last) if notices.len() == NOTICES_MAX => last.name().cloned(),
            _ => None,
        };
        let wait = if asked.after.is_some() { NEXT_PAGE_DELAY } else { asked.back_off() };
        self.schedule_check(session, now + wait);

        if !notices.is_empty() {
            let call = self.call(now, session, notices);
            self.calls.extend(call);
        }
    }

    fn forget(&mut self, session: SessionId) {
        if let Some(asked) = self.pending.remove(&session) {
            self.schedule.remove(&(asked.check_at, session));
        }
    }
}

impl PendingSession {
    /// Returns the delay until the next repeat, and doubles it for the one after that.
    fn back_off(&mut self) -> Duration {
        let wait = self.backoff;
        self.backoff = (2 * wait).min(*REPEAT_DELAY.end());
        wait
    }

    fn is_in_flight(&self, now: Duration) -> bool {
        self.in_flight.is_some_and(|(_, until)| now < until)
    }
}

/// A page of each session's notices, with at most [`NOTICES_MAX`] of them, for [`Revoker::on_pages_read`].
pub fn read_pages(machine: &Machine, wanted: &[PageRequest]) -> Vec<Vec<Notice>> {
    let page = |PageRequest { session, after }: &PageRequest| match after {
        None => machine.revokes_of(*session, NOTICES_MAX).0,
        Some(last) => {
            let revokes = machine.revokes_after(*session, Some(last), NOTICES_MAX);
            revokes.into_iter().map(Notice::from).collect()
        }
    };
    wanted.iter().map(page).collect()
}
