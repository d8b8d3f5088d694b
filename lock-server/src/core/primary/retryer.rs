//! The retryer: tells clients that a queued acquire was granted.
//!
//! Why this is safe: a grant is part of the state, whether or not its client knows about it. The client checks its
//! queued acquires with each renewal and whenever it connects (L11), so a notice only saves time. The retryer repeats a
//! notice for a limited time, until the client acknowledges it. It drops notices when they are too old or too many, and
//! drops them all when this member stops being the active primary. The name comes from the yfs labs, where the server
//! told a client to retry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use lock_protocol::{NOTICES_MAX, Notice, SessionId};

use super::{CALL_LOST_TIMEOUT, Call};

/// Delay before a failed call is retried. It starts at the lower bound and doubles up to the upper one.
const RETRY_DELAY: RangeInclusive<Duration> = Duration::from_millis(250)..=Duration::from_secs(2);
/// Lifetime of a notice. After that, the client learns of the grant through its next renewal.
const NOTICE_MAX_AGE: Duration = Duration::from_secs(15);
/// Maximum number of unacknowledged notices across all sessions. Further ones are dropped.
const WAITING_MAX: usize = 100_000;

/// An event for the retryer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetryerEvent {
    /// This member is no longer the active primary. The clients will ask the next one.
    Stopped,
    /// Queued acquires were granted; see [`super::news`].
    Granted(Vec<(SessionId, Notice)>),
    /// A connection has attached the session.
    Connected(SessionId),
    /// A call has completed.
    CallEnded {
        /// The session that was called.
        session: SessionId,
        /// The number of the call.
        number: u64,
        /// Whether the client has received the notices.
        acknowledged: bool,
    },
}

/// The retryer.
#[derive(Debug, Default)]
pub struct Retryer {
    granted: BTreeMap<SessionId, PendingGrants>,
    schedule: BTreeSet<(Duration, SessionId)>,
    /// Number of notices across all sessions.
    notice_count: usize,
    last_call: u64,
}

/// A session's notices. Never empty.
#[derive(Debug)]
struct PendingGrants {
    /// Each notice and when it will be dropped, oldest first.
    notices: VecDeque<(Notice, Duration)>,
    in_flight: Option<InFlightCall>,
    /// The session's time in `schedule`.
    check_at: Duration,
    backoff: Duration,
}

/// The call in flight.
#[derive(Clone, Copy, Debug)]
struct InFlightCall {
    number: u64,
    /// Number of notices in the call, from the front of the queue.
    count: usize,
    /// When the call counts as lost.
    deadline: Duration,
}

impl Retryer {
    /// Handles an event.
    pub fn on_event(&mut self, now: Duration, event: RetryerEvent) {
        match event {
            RetryerEvent::Stopped => *self = Retryer { last_call: self.last_call, ..Retryer::default() },
            RetryerEvent::Granted(notices) => {
                for (session, notice) in notices {
                    self.enqueue(now, session, notice);
                }
            }
            RetryerEvent::Connected(session) => {
                if let Some(granted) = self.granted.get_mut(&session) {
                    // A call in flight uses the old connection, so its result does not matter.
                    granted.in_flight = None;
                    granted.backoff = *RETRY_DELAY.start();
                    self.schedule_check(session, now);
                }
            }
            RetryerEvent::CallEnded { session, number, acknowledged } => {
                self.on_call_ended(now, session, number, acknowledged)
            }
        }
    }

    /// Returns the next call to make. Call this until it returns `None`. For each call, either report its completion as
    /// [`RetryerEvent::CallEnded`], or call [`Retryer::not_connected`] immediately.
    pub fn next_call(&mut self, now: Duration) -> Option<Call> {
        while let Some(&(_, session)) = self.schedule.first().filter(|(at, _)| *at <= now) {
            if let Some(call) = self.process_session(now, session) {
                return Some(call);
            }
        }
        None
    }

    /// When to call [`Retryer::next_call`] even if there is no event.
    pub fn due(&self) -> Option<Duration> {
        self.schedule.first().map(|(at, _)| *at)
    }

    /// Reports that the session has no connection. The call is retried later, or when it connects.
    pub fn not_connected(&mut self, now: Duration, session: SessionId) {
        self.schedule_retry(now, session);
    }

    /// Adds a notice, unless there are too many.
    fn enqueue(&mut self, now: Duration, session: SessionId, notice: Notice) {
        if self.notice_count >= WAITING_MAX {
            return;
        }
        self.notice_count += 1;
        let new = || PendingGrants {
            notices: VecDeque::new(),
            in_flight: None,
            check_at: now,
            backoff: *RETRY_DELAY.start(),
        };
        let granted = self.granted.entry(session).or_insert_with(new);
        granted.notices.push_back((notice, now + NOTICE_MAX_AGE));
        if granted.notices.len() == 1 {
            self.schedule_check(session, now);
        }
    }

    fn schedule_check(&mut self, session: SessionId, at: Duration) {
        let Some(granted) = self.granted.get_mut(&session) else { return };
        self.schedule.remove(&(granted.check_at, session));
        granted.check_at = at;
        self.schedule.insert((at, session));
    }

    fn on_call_ended(&mut self, now: Duration, session: SessionId, number: u64, acknowledged: bool) {
        let Some(granted) = self.granted.get_mut(&session) else { return };
        let Some(flight) = granted.in_flight.filter(|flight| flight.number == number) else { return };
        if !acknowledged {
            return self.schedule_retry(now, session);
        }
        granted.in_flight = None;
        granted.backoff = *RETRY_DELAY.start();
        let count = flight.count.min(granted.notices.len());
        granted.notices.drain(..count);
        self.notice_count -= count;
        // Notices that arrived in the meantime are sent immediately.
        self.schedule_check(session, now);
        self.forget_if_empty(session);
    }

    /// Schedules the next attempt. The delay doubles with each failure.
    fn schedule_retry(&mut self, now: Duration, session: SessionId) {
        let Some(granted) = self.granted.get_mut(&session) else { return };
        granted.in_flight = None;
        let at = now + granted.backoff;
        granted.backoff = (2 * granted.backoff).min(*RETRY_DELAY.end());
        self.schedule_check(session, at);
    }

    /// Drops old notices, and calls the client unless a call is in flight. Then reschedules or removes the session.
    fn process_session(&mut self, now: Duration, session: SessionId) -> Option<Call> {
        let granted = self.granted.get_mut(&session)?;
        if let Some(flight) = granted.in_flight {
            let is_lost = flight.deadline <= now;
            if is_lost {
                self.schedule_retry(now, session);
            } else {
                self.schedule_check(session, flight.deadline);
            }
            return None;
        }

        // Notices are dropped only between calls, because a call counts its notices from the front of the queue.
        let expired = granted.notices.iter().take_while(|(_, until)| *until <= now).count();
        granted.notices.drain(..expired);
        self.notice_count -= expired;
        if granted.notices.is_empty() {
            self.forget_if_empty(session);
            return None;
        }

        let at = now + CALL_LOST_TIMEOUT;
        self.last_call += 1;
        let count = granted.notices.len().min(NOTICES_MAX);
        granted.in_flight = Some(InFlightCall { number: self.last_call, count, deadline: at });
        let notices = granted.notices.iter().take(count).map(|(notice, _)| notice.clone()).collect();
        self.schedule_check(session, at);
        Some(Call { session, number: self.last_call, notices })
    }

    fn forget_if_empty(&mut self, session: SessionId) {
        if let Some(granted) = self.granted.get(&session)
            && granted.notices.is_empty()
        {
            self.schedule.remove(&(granted.check_at, session));
            self.granted.remove(&session);
        }
    }
}
