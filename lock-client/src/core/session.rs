//! The lease as the client tracks it.
//!
//! The client's deadline is earlier than the server's. The server extends the lease when it executes a keep-alive,
//! whereas the client counts from when it sent that keep-alive, which it identifies by its stamp. It keeps the latest
//! deadline, so late, reordered and duplicate answers are harmless. It also ends the lease early by a safety margin,
//! because its clock may be slow.
//!
//! ```text
//!                       deadline passed
//!    Live ─────────────────────────────────────────▶ Suspended
//!     ▲                                                 │
//!     └──────────── a later keep-alive answered ────────┘
//! ```
//! If the server answers `SessionGone` in either state, the session is lost.
//!
//! A forward jump in wall-clock time counts as elapsed time, because the machine may have been paused (L9).
//!
//! If a renewal arrives after the deadline, the session is first suspended and then resumed, even if no timer noticed
//! the deadline. Guards that were invalid even for a moment therefore stay invalid.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{KeepAlive, LEASE_MAX, LEASE_MIN, Opened, RequestNumber, SessionId, lease_margin, tick_interval};

use crate::core::clock::Clocks;

/// The lease of a client that does not request another.
pub(crate) const DEFAULT_LEASE: Duration = Duration::from_secs(15);
/// The maximum silence timeout in a cluster that responds promptly.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of stamps to remember. The client sends fewer within one lease.
const STAMPS_MAX: usize = 64;

/// What an event did to the lease. If both fields are true, the lease ran out first and was then
/// renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseChange {
    /// It ran out, so every guard dies.
    pub suspended: bool,
    /// It is in force again.
    pub resumed: bool,
}

/// A session's lease.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    lease_ns: u64,
    margin_ns: u64,
    /// The boot time at which the lease counts as expired.
    deadline_ns: u64,
    /// [`Clocks::lead_ns`] when the client sent the keep-alive that set the deadline.
    lead_ns: i64,
    live: bool,
    next_stamp: u64,
    /// The clocks at the last keep-alive. `None` if the next one is due immediately.
    last_sent: Option<Clocks>,
    /// The longest time that a primary has recently taken to commit and answer a keep-alive or the open request, in ns.
    /// It shrinks by a quarter with each faster answer.
    answer_time_ns: u64,
    /// The clocks when each unanswered stamp was sent.
    sent: BTreeMap<u64, Clocks>,
}

impl Session {
    /// Creates the state for a session that a server opened. The lease is measured from the first transmission of the
    /// request, because the server may have opened the session then. Returns `None` if the protocol does not allow a
    /// lease of this length.
    pub fn opened(opened: Opened, first_sent: Clocks) -> Option<Self> {
        let lease = Duration::from_millis(opened.lease_ms);
        if !(LEASE_MIN..=LEASE_MAX).contains(&lease) {
            return None;
        }
        let lease_ns = nanoseconds(lease);
        let margin_ns = nanoseconds(lease_margin(lease));
        Some(Session {
            id: opened.session,
            lease_ns,
            margin_ns,
            deadline_ns: first_sent.boot_ns.saturating_add(lease_ns - margin_ns),
            lead_ns: first_sent.lead_ns(),
            live: true,
            next_stamp: 1,
            last_sent: None,
            answer_time_ns: 0,
            sent: BTreeMap::new(),
        })
    }

    /// The session's id.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// The answer that opened the session.
    pub(crate) fn as_opened(&self) -> Opened {
        Opened { session: self.id, lease_ms: self.lease_ns / 1_000_000 }
    }

    /// Whether the lease was in force at the last event.
    pub fn is_live(&self) -> bool {
        self.live
    }

    /// The length of the lease.
    pub fn lease(&self) -> Duration {
        Duration::from_nanos(self.lease_ns)
    }

    /// The boot time from which no guard is valid, in ns.
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// [`Clocks::lead_ns`] at the start of the lease, in ns.
    pub fn lead_ns(&self) -> i64 {
        self.lead_ns
    }

    /// The boot time at which the lease runs out, allowing for wall-clock jumps so far, in ns.
    pub(crate) fn end_ns(&self, now: Clocks) -> u64 {
        self.deadline_ns.saturating_sub(now.forward_jump_ns(self.lead_ns))
    }

    /// A keep-alive to send now.
    pub fn keep_alive(&mut self, now: Clocks, floor: RequestNumber) -> KeepAlive {
        let stamp = self.next_stamp;
        self.next_stamp += 1;
        self.last_sent = Some(now);
        self.sent.insert(stamp, now);
        if self.sent.len() > STAMPS_MAX {
            self.sent.pop_first();
        }
        KeepAlive { session: self.id, stamp, floor }
    }

    /// The boot time at which an unanswered keep-alive was sent, in ns.
    pub(crate) fn sent_ns(&self, stamp: u64) -> Option<u64> {
        self.sent.get(&stamp).map(|sent| sent.boot_ns)
    }

    /// Extends the lease when the keep-alive with this stamp is answered. Returns whether the lease had already run
    /// out, and whether it has resumed. A stamp that is unknown, or older than one already answered, extends nothing.
    pub fn on_renewed(&mut self, stamp: u64, now: Clocks) -> LeaseChange {
        // A deadline that has passed unnoticed must invalidate the guards before the lease is extended (L10).
        let mut change = self.on_time(now);

        let Some(sent) = self.sent.get(&stamp).copied() else { return change };
        self.on_answered(now.boot_ns.saturating_sub(sent.boot_ns));
        // Only later keep-alives can extend the lease further.
        self.sent = self.sent.split_off(&(stamp + 1));

        // The lease is measured from when the keep-alive was sent, because the server cannot have renewed it earlier
        // (L2).
        debug_assert!(sent.boot_ns <= now.boot_ns, "a lease must not begin in the future (L2)");
        let deadline_ns = sent.boot_ns.saturating_add(self.lease_ns - self.margin_ns);
        if deadline_ns >= self.deadline_ns {
            self.deadline_ns = deadline_ns;
            // The lead is wall-clock time minus boot time. If it grows later, the wall clock has jumped forward (L9).
            self.lead_ns = sent.lead_ns();
        }

        // An answer can be so late that the renewed lease has expired too, in which case the session stays suspended.
        if !self.live && self.is_lease_valid(now) {
            self.live = true;
            change.resumed = true;
        }
        change
    }

    /// Records that a busy primary rejected the oldest keep-alive, which therefore no longer counts as unanswered.
    pub(crate) fn on_refused(&mut self) {
        self.sent.pop_first();
    }

    /// Records how long a primary took to commit and answer a request, in ns.
    pub fn on_answered(&mut self, time_ns: u64) {
        self.answer_time_ns = time_ns.max(self.answer_time_ns / 4 * 3);
    }

    /// The timeout for a request that needs a commit. It is `least`, unless slow disks or links have made recent
    /// answers take more than half of that. Slow answers raise it to at most one lease.
    pub fn timeout(&self, least: Duration) -> Duration {
        least.max(Duration::from_nanos(self.answer_time_ns.saturating_mul(2).min(self.lease_ns)))
    }

    /// Suspends the session if its lease has run out. After a jump in wall-clock time, a keep-alive is due immediately.
    pub fn on_time(&mut self, now: Clocks) -> LeaseChange {
        self.last_sent.take_if(|sent| now.forward_jump_ns(sent.lead_ns()) > self.margin_ns / 2);
        let suspended = self.live && !self.is_lease_valid(now);
        if suspended {
            self.live = false;
        }
        LeaseChange { suspended, resumed: false }
    }

    /// Called for a new connection, after which keep-alives on the old one will not be answered. If one is unanswered,
    /// or if the lease is not in force, the next one is due immediately. Otherwise it keeps its schedule, so that a new
    /// primary does not get keep-alives from all sessions at once.
    pub fn on_connected(&mut self) {
        if !self.sent.is_empty() || !self.live {
            self.last_sent = None;
        }
        self.sent.clear();
    }

    /// The interval between keep-alives while they are being answered, in ns. Only a keep-alive can show a queued
    /// waiter that its notice was lost, so a waiting session renews at least as often as one with the default lease.
    pub(crate) fn renewal_interval_ns(&self, is_waiting: bool) -> u64 {
        (if is_waiting { self.lease_ns.min(nanoseconds(DEFAULT_LEASE)) } else { self.lease_ns }) / 5
    }

    /// The boot time at which a keep-alive is due after the last answered one, on any connection, in ns.
    pub(crate) fn renewal_due_ns(&self) -> u64 {
        let began_ns = self.deadline_ns.saturating_sub(self.lease_ns - self.margin_ns);
        began_ns.saturating_add(self.renewal_interval_ns(false))
    }

    /// The boot time at which the next keep-alive is due with this interval, in ns. While a keep-alive is unanswered,
    /// the interval is a fifth of the lease, so a slow primary gets no more of them than a fast one (L32).
    pub(crate) fn next_keep_alive_ns(&self, interval_ns: u64) -> u64 {
        let interval_ns = if self.sent.is_empty() { interval_ns } else { self.renewal_interval_ns(false) };
        self.last_sent.map_or(0, |sent| sent.boot_ns.saturating_add(interval_ns))
    }

    /// The number of unanswered keep-alives on the current connection.
    pub(crate) fn unanswered(&self) -> usize {
        self.sent.len()
    }

    /// How long the client goes without any answer before it looks for another connection. This is a fifth of the
    /// lease, but at most [`SILENCE_MAX`] and at least two server ticks. Slow answers raise it to at most a third of
    /// the lease, because the client must still have time to reconnect after a long cluster pause.
    pub(crate) fn silence_timeout(&self) -> Duration {
        let two_ticks = tick_interval(self.lease()) * 2 + Duration::from_millis(100);
        let least = (self.lease() / 5).min(SILENCE_MAX).max(two_ticks);
        self.timeout(least).min(least.max(self.lease() / 3))
    }

    fn is_lease_valid(&self, now: Clocks) -> bool {
        now.boot_ns < self.end_ns(now)
    }
}

/// The duration in nanoseconds, capped at [`u64::MAX`].
pub(crate) fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Seconds since boot, with the wall clock 1000 s ahead.
    fn at(seconds: u64) -> Clocks {
        Clocks { boot_ns: seconds * SECOND, real_ns: (seconds + 1000) * SECOND }
    }

    fn session() -> Session {
        Session::opened(Opened { session: SessionId(7), lease_ms: 10_000 }, at(100))
            .expect("a lease that the protocol allows")
    }

    #[test]
    fn l2_a_lease_is_measured_from_when_the_answered_stamp_was_sent() {
        let mut session = session();
        assert_eq!(session.deadline_ns(), 109 * SECOND);
        let lost = session.keep_alive(at(101), RequestNumber(1));
        let second = session.keep_alive(at(107), RequestNumber(1));
        assert!(second.stamp > lost.stamp);
        session.on_renewed(lost.stamp, at(108));
        assert_eq!(session.deadline_ns(), 110 * SECOND, "the answer to the first says nothing of the second");
    }

    #[test]
    fn l2_late_reordered_and_repeated_answers_never_move_the_deadline_back_or_too_far() {
        let mut session = session();
        let first = session.keep_alive(at(101), RequestNumber(1));
        let second = session.keep_alive(at(103), RequestNumber(1));
        session.on_renewed(second.stamp, at(104));
        session.on_renewed(first.stamp, at(105));
        session.on_renewed(second.stamp, at(106));
        session.on_renewed(99, at(106));
        assert_eq!(session.deadline_ns(), 112 * SECOND);
    }

    #[test]
    fn l10_a_lease_that_ran_out_is_suspended_and_a_later_answer_resumes_it() {
        let mut session = session();
        assert_eq!(session.on_time(at(108)), LeaseChange::default());
        assert_eq!(session.on_time(at(109)), LeaseChange { suspended: true, resumed: false });
        assert_eq!(session.on_time(at(110)), LeaseChange::default());
        let fresh = session.keep_alive(at(111), RequestNumber(1));
        assert_eq!(session.on_renewed(fresh.stamp, at(112)), LeaseChange { suspended: false, resumed: true });
    }

    #[test]
    fn l10_a_renewal_after_a_deadline_that_no_timer_saw_still_suspends_first() {
        let mut session = session();
        let sent = session.keep_alive(at(105), RequestNumber(1));
        assert_eq!(session.on_renewed(sent.stamp, at(110)), LeaseChange { suspended: true, resumed: true });
    }

    #[test]
    fn an_answer_that_is_itself_too_old_does_not_resume() {
        let mut session = session();
        let sent = session.keep_alive(at(101), RequestNumber(1));
        assert_eq!(session.on_renewed(sent.stamp, at(120)), LeaseChange { suspended: true, resumed: false });
    }

    #[test]
    fn l9_a_wall_clock_jump_counts_as_elapsed_time_and_makes_a_keep_alive_due() {
        let mut session = session();
        let sent = session.keep_alive(at(101), RequestNumber(1));
        session.on_renewed(sent.stamp, at(101));
        let stepped = |seconds| Clocks { real_ns: at(seconds + 2).real_ns, ..at(seconds) };
        assert_eq!(session.on_time(stepped(102)), LeaseChange::default());
        assert_eq!((session.end_ns(stepped(102)), session.next_keep_alive_ns(SECOND)), (108 * SECOND, 0));
        assert_eq!(session.end_ns(Clocks { real_ns: 0, ..at(102) }), 110 * SECOND, "a step back adds nothing");
        assert!(session.on_time(stepped(108)).suspended);
    }

    #[test]
    fn a_wall_clock_that_ran_ahead_expires_the_lease_until_a_fresh_answer() {
        let mut session = session();
        let mut stopped = at(103);
        stopped.real_ns += 30 * SECOND;
        assert!(session.on_time(stopped).suspended);
        let fresh = session.keep_alive(stopped, RequestNumber(1));
        assert!(session.on_renewed(fresh.stamp, stopped).resumed);
    }

    #[test]
    fn keep_alives_are_sent_every_fifth_of_the_lease_even_while_one_is_unanswered() {
        let mut session = session();
        assert_eq!(
            session.next_keep_alive_ns(session.renewal_interval_ns(false)),
            0,
            "one at once on a new connection"
        );
        let sent = session.keep_alive(at(102), RequestNumber(1));
        assert_eq!(session.next_keep_alive_ns(session.renewal_interval_ns(false)), 104 * SECOND);
        assert_eq!(session.unanswered(), 1);
        session.on_renewed(sent.stamp, at(102));
        assert_eq!(session.next_keep_alive_ns(session.renewal_interval_ns(false)), 104 * SECOND);
        assert_eq!(session.unanswered(), 0);
    }

    #[test]
    fn a_lease_that_the_protocol_does_not_allow_is_rejected() {
        for lease_ms in [0, 1, u64::MAX] {
            assert!(Session::opened(Opened { session: SessionId(1), lease_ms }, at(1)).is_none());
        }
    }
}
