//! Decides when service time ticks, and which keep-alives a tick renews.
//!
//! The ticker's correctness rests on these rules. For each of them, the tests have a scenario that fails without it:
//!
//! - [`Ticker::close`] takes the keep-alives that have arrived, and *then* reads the clock (L1). If it read the clock
//!   first, a pause between the two steps would be missing from the elapsed time, and leases would expire on the server
//!   before they do on the client.
//! - A keep-alive is only answered by a tick that was closed after it arrived, so the lease is measured from a time
//!   after the client sent it.
//! - Only one tick is uncommitted at a time. Its elapsed time starts at the previous tick's clock reading, whether or
//!   not that tick was executed. An outage, or a tick with an unknown outcome, can therefore make service time slower
//!   than real time, but never faster.
//! - A new primary counts from its barrier, not from earlier measurements (L4). If a member stays primary in the next
//!   view, it counts from the later of the barrier and its last tick. Service time stands still without sessions, and
//!   runs slower while clients are reconnecting (`returns.rs`).
//!
//! The machine caps what one tick adds, so a wrong elapsed time from the primary cannot add more than that.
//!
//! A client can have hundreds of keep-alives in one tick, and hundreds of notices in each answer. The notices are
//! therefore derived once per session, over several visits to the replica thread if there are many, and shared between
//! the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{KeepAlive, LEASE_MIN, NOTICES_MAX, Notice, Refusal, Renewed, SessionId, tick_interval};
use rsm::Rejection;

use super::RawTime;
use super::answers::refusal_of;
use super::returns::Reconnects;
use crate::core::machine::{Machine, Op, Reply};

/// Maximum number of keep-alives in one tick op. Each takes at most 20 bytes, so an op stays below
/// [`rsm::limits::COMMAND_MAX_BYTES`]. Any more go into further ops, which add no time.
const KEEP_ALIVES_PER_OP: usize = 3_000;
const _: () = assert!(KEEP_ALIVES_PER_OP * 20 + 100 < rsm::limits::COMMAND_MAX_BYTES);
/// Once a visit to the replica thread has found this many notices, it stops after the current session. Such a visit
/// takes a few ms, during which the thread does nothing else.
const NOTICES_PER_VISIT: usize = 16 * NOTICES_MAX;
/// An answer with more notices than this counts as large: several KiB.
pub(crate) const FEW_NOTICES: usize = 32;
/// The answers to one keep-alive message only include revokes up to this many notices. In total they have at most twice
/// this number, which is less than half a frame.
const NOTICES_PER_ANSWER: usize = 2 * NOTICES_MAX;

/// The ticker. Its driver uses `A` to find the sender of a keep-alive. The number of waiting keep-alives is bounded by
/// the calls in flight on all connections.
#[derive(Debug)]
pub struct Ticker<A> {
    /// Keep-alives for the next tick, in order of arrival.
    waiting: Vec<PendingKeepAlive<A>>,
    timekeeping: Option<Timekeeping>,
    is_serving: bool,
    reconnects: Reconnects,
    in_flight: Option<InFlightTick<A>>,
}

#[derive(Debug)]
struct PendingKeepAlive<A> {
    keep_alive: KeepAlive,
    sender: A,
}

/// How time is counted while this member is the active primary.
#[derive(Debug)]
struct Timekeeping {
    /// The clock reading at which the next tick's elapsed time begins.
    last_reading: RawTime,
    /// When the last tick was due.
    last_due: Duration,
    /// When the next tick is due. `None` until it has been scheduled.
    next_due: Option<Duration>,
    /// Whether there are no sessions and no keep-alives.
    is_idle: bool,
}

impl Timekeeping {
    fn from(now: Duration, since: RawTime) -> Self {
        Timekeeping { last_reading: since, last_due: now, next_due: None, is_idle: false }
    }
}

/// The tick in flight.
#[derive(Debug)]
struct InFlightTick<A> {
    /// Keep-alives in the op that was submitted.
    submitted: Vec<PendingKeepAlive<A>>,
    /// Keep-alives for the tick's remaining ops.
    rest: Vec<PendingKeepAlive<A>>,
}

impl<A> Default for Ticker<A> {
    fn default() -> Self {
        Ticker {
            waiting: Vec::new(),
            timekeeping: None,
            is_serving: false,
            reconnects: Reconnects::default(),
            in_flight: None,
        }
    }
}

impl<A> Ticker<A> {
    /// Accepts a keep-alive. The tick op from the next call to [`Ticker::close`] renews its session.
    pub fn take_in(&mut self, keep_alive: KeepAlive, who: A) {
        self.waiting.push(PendingKeepAlive { keep_alive, sender: who });
    }

    /// Called when a new connection has sessions that are older than the view.
    pub(crate) fn on_return(&mut self) {
        self.reconnects.on_return();
    }

    /// Called when a TLS handshake has been queued or running for unusually long. It may belong to a reconnecting
    /// client.
    pub(crate) fn on_handshake_backlog(&mut self) {
        self.reconnects.on_backlog();
    }

    /// Called when this member becomes the active primary. Service time counts from `since`, which was read when the
    /// barrier was executed.
    pub fn begin(&mut self, now: Duration, since: RawTime) {
        let since = match &self.timekeeping {
            // A tick that was closed after `since` has already counted the time before its own
            // clock reading.
            Some(earlier) => since.max(earlier.last_reading),
            None => since,
        };
        self.timekeeping = Some(Timekeeping::from(now, since));
        self.is_serving = true;
        self.reconnects.begin_view();
    }

    /// Called when this member stops being the active primary. Returns the senders of the keep-alives waiting for the
    /// next tick, which must be rejected. A tick in flight still completes.
    pub fn end(&mut self) -> Vec<A> {
        self.is_serving = false;
        self.waiting.drain(..).map(|waiting| waiting.sender).collect()
    }

    /// When to close the next tick. `None` if a tick is in flight, there are no sessions or keep-alives, or this member
    /// is not the active primary. Call this after each event, and whenever the shortest lease changes.
    pub fn due(
        &mut self,
        now: Duration,
        shortest_lease: Option<Duration>,
        read_clock: impl FnOnce() -> RawTime,
    ) -> Option<Duration> {
        if !self.is_serving || self.in_flight.is_some() {
            return None;
        }
        let counting = self.timekeeping.as_mut()?;
        if shortest_lease.is_none() && self.waiting.is_empty() {
            counting.is_idle = true;
            return None;
        }
        let interval = tick_interval(shortest_lease.unwrap_or(LEASE_MIN));
        if std::mem::take(&mut counting.is_idle) {
            // Service time stood still and continues from here.
            *counting = Timekeeping::from(now, read_clock());
        }
        let at = match counting.next_due {
            // The tick comes earlier if a session with a shorter lease has been opened.
            Some(next) => next.min(now + interval),
            None => (counting.last_due + interval).max(now),
        };
        counting.next_due = Some(at);
        Some(at)
    }

    /// Closes a tick: takes the keep-alives, then reads the clock. Returns the op, which must be submitted as urgent,
    /// or `None` if a tick is in flight or this member is not the active primary.
    pub fn close(&mut self, read_clock: impl FnOnce() -> RawTime) -> Option<Op> {
        if !self.is_serving || self.in_flight.is_some() {
            return None;
        }
        let counting = self.timekeeping.as_mut()?;
        let taken = std::mem::take(&mut self.waiting);
        let reading = read_clock();
        let elapsed = reading.since(counting.last_reading);
        counting.last_reading = reading;
        counting.last_due = counting.next_due.take().unwrap_or(counting.last_due);
        let elapsed = self.reconnects.service_time(elapsed);
        Some(self.submit(elapsed, taken))
    }

    fn submit(&mut self, elapsed: Duration, mut taken: Vec<PendingKeepAlive<A>>) -> Op {
        let rest = taken.split_off(taken.len().min(KEEP_ALIVES_PER_OP));
        let keep_alives = taken.iter().map(|waiting| (waiting.keep_alive.session, waiting.keep_alive.floor)).collect();
        self.in_flight = Some(InFlightTick { submitted: taken, rest });
        Op::Tick { elapsed_us: u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), keep_alives }
    }

    /// Called when the op in flight has been executed. Returns the keep-alives to answer, and the tick's next op to
    /// submit.
    pub fn on_executed(&mut self, reply: &[u8]) -> (Renewals<A>, Option<Op>) {
        let Some(InFlightTick { submitted: taken, rest }) = self.in_flight.take() else {
            return (Renewals { waiting: Vec::new(), special_answers: None }, None);
        };
        let exceptions = match Reply::decode(reply) {
            Ok(Reply::Ticked { gone, .. }) => {
                Some(SpecialAnswers { gone: gone.into_iter().collect(), forced: BTreeSet::new() })
            }
            Ok(Reply::TickedForced { gone, forced, .. }) => {
                Some(SpecialAnswers { gone: gone.into_iter().collect(), forced: forced.into_iter().collect() })
            }
            other => {
                tracing::error!(
                    ?other,
                    "a clock tick received the wrong type of reply; this is a bug, so please report it with this \
                     log, and restart this member if it happens again"
                );
                None
            }
        };
        let next = (!rest.is_empty()).then(|| self.submit(Duration::ZERO, rest));
        (Renewals { waiting: taken, special_answers: exceptions }, next)
    }

    /// Called when the op in flight has been rejected. Returns the refusals to send. After `Busy` there are none, and
    /// the next tick picks up the keep-alives.
    pub fn on_rejected(&mut self, rejection: Rejection) -> Vec<(A, Refusal)> {
        let Some(InFlightTick { submitted: mut all, rest }) = self.in_flight.take() else { return Vec::new() };
        all.extend(rest);
        match rejection {
            Rejection::Busy => {
                // Preserve the order of arrival.
                all.append(&mut self.waiting);
                self.waiting = all;
                Vec::new()
            }
            rejection => {
                let refusal = refusal_of(rejection);
                all.into_iter().map(|waiting| (waiting.sender, refusal.clone())).collect()
            }
        }
    }
}

/// The keep-alives of an executed tick op, which have to be answered.
#[derive(Debug)]
#[must_use]
pub struct Renewals<A> {
    waiting: Vec<PendingKeepAlive<A>>,
    /// `None` if the op had an invalid reply.
    special_answers: Option<SpecialAnswers>,
}

/// The notices of a session, and whether there are more.
type SessionNotices = (Vec<Notice>, bool);

/// The answer to a keep-alive. All of a session's answers share their notices.
#[derive(Clone, Debug)]
pub struct Renewal {
    stamp: u64,
    notices: Arc<SessionNotices>,
}

impl Renewal {
    /// Whether the answer takes a lot of memory once converted to [`Renewed`].
    pub fn is_large(&self) -> bool {
        Renewal::are_large([self])
    }

    /// Like [`Renewal::is_large`], for the answers to one message.
    pub fn are_large<'a>(renewals: impl IntoIterator<Item = &'a Renewal>) -> bool {
        renewals.into_iter().map(|renewal| renewal.notices.0.len()).sum::<usize>() > FEW_NOTICES
    }
}

/// Converts the answers to the keep-alives in one message, and limits their notices.
///
/// Revokes can be left out, because the revoker repeats them. A session must never be renewed without receiving its
/// other notices (L23), so it gets no renewal if those do not fit.
pub fn limit_notices(
    renewals: Vec<(SessionId, Result<Renewal, Refusal>)>,
) -> Vec<(SessionId, Result<Renewed, Refusal>)> {
    let mut count = 0;
    let mut convert = |Renewal { stamp, notices }| {
        let (all, more) = &*notices;
        let has_room = count + all.len() <= NOTICES_PER_ANSWER;
        let needed = all.iter().filter(|notice| has_room || !matches!(notice, Notice::Revoke { .. }));
        let notices: Vec<Notice> = needed.cloned().collect();
        if count + notices.len() > 2 * NOTICES_PER_ANSWER {
            return Err(Refusal::Busy("this connection's sessions have too many pending notices".into()));
        }
        count += notices.len();
        Ok(Renewed { stamp, more: *more || notices.len() < all.len(), notices })
    };
    renewals.into_iter().map(|(session, renewal)| (session, renewal.and_then(&mut convert))).collect()
}

impl From<Renewal> for Renewed {
    fn from(renewal: Renewal) -> Renewed {
        let (notices, more) = Arc::unwrap_or_clone(renewal.notices);
        Renewed { stamp: renewal.stamp, notices, more }
    }
}

/// Sessions whose keep-alives need a special answer.
#[derive(Debug)]
struct SpecialAnswers {
    /// Sessions that were not renewed.
    gone: BTreeSet<SessionId>,
    /// Sessions with forcibly released locks. An answer without that notice would let the client keep using them.
    forced: BTreeSet<SessionId>,
}

impl<A> Renewals<A> {
    /// The sessions to pass to [`notices_of`], without duplicates.
    pub fn sessions(&self) -> Vec<SessionId> {
        let sessions: BTreeSet<SessionId> = self.waiting.iter().map(|waiting| waiting.keep_alive.session).collect();
        sessions.into_iter().collect()
    }

    /// Returns the answers. `notices` holds the notices of the sessions in [`Renewals::sessions`], or of only the first
    /// few. A client whose notices are missing is told that there are more, so that it reattaches its session.
    pub fn answers(self, notices: Option<Vec<(Vec<Notice>, bool)>>) -> Vec<(A, Result<Renewed, Refusal>)> {
        let answers = self.shared_answers(notices.unwrap_or_default()).into_iter();
        answers.map(|(who, answer)| (who, answer.map(Renewed::from))).collect()
    }

    /// Like [`Renewals::answers`], for a driver that converts each answer when there is memory for
    /// it.
    pub fn shared_answers(self, notices: Vec<(Vec<Notice>, bool)>) -> Vec<(A, Result<Renewal, Refusal>)> {
        let notices: BTreeMap<SessionId, Arc<SessionNotices>> =
            self.sessions().into_iter().zip(notices.into_iter().map(Arc::new)).collect();
        let missing = Arc::new((Vec::new(), true));
        let Renewals { waiting, special_answers: exceptions } = self;
        let answer = |PendingKeepAlive { keep_alive, sender: who }| {
            let KeepAlive { session, stamp, .. } = keep_alive;
            let found = notices.get(&session);
            let answer = match &exceptions {
                None => Err(Refusal::Unknown),
                Some(exceptions) if exceptions.gone.contains(&session) => Err(Refusal::SessionGone),
                Some(exceptions) if found.is_none() && exceptions.forced.contains(&session) => Err(Refusal::Unknown),
                Some(_) => Ok(Renewal { stamp, notices: Arc::clone(found.unwrap_or(&missing)) }),
            };
            (who, answer)
        };
        waiting.into_iter().map(answer).collect()
    }
}

/// Derives the notices for [`Renewals::answers`] after the tick has been executed, and whether each session has more.
/// Covers as many of the first sessions as one visit to the replica thread should handle, and at least one.
pub fn notices_of(machine: &Machine, sessions: &[SessionId]) -> Vec<(Vec<Notice>, bool)> {
    let mut count = 0;
    let mut found = Vec::new();
    for &session in sessions {
        let notices = machine.revokes_of(session, NOTICES_MAX);
        count += notices.0.len();
        found.push(notices);
        if count >= NOTICES_PER_VISIT {
            break;
        }
    }
    found
}
