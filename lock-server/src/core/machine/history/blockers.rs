//! Tracks which holders blocked a waiter.
//!
//! The holder that delayed a waiter the most is often gone by the time the wait ends, so a lock or semaphore with a
//! long wait remembers its longest past holds.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use lock_protocol::history::{BLOCKERS_MAX, Blocker};
use lock_protocol::{FencingToken, Resource, SessionId};

use crate::core::history::Moment;
use crate::core::machine::sessions::Sessions;

/// Maximum number of locks and semaphores that remember past holds.
const RESOURCES_MAX: usize = 4096;
/// Maximum number of past holds for each, and of current holders that one wait examines.
const HOLDS_MAX: usize = 8;

/// A grant of a lock or permit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) session: SessionId,
    pub(super) token: FencingToken,
    pub(super) start: Moment,
}

#[derive(Clone, Debug)]
struct Span {
    blocker: Blocker,
    start_us: u64,
    end: Moment,
}

impl Span {
    fn new(sessions: &Sessions, Hold { session, token, start }: Hold, end: Moment) -> Span {
        let identity = sessions.get(session).map(|entry| entry.identity.clone()).unwrap_or_default();
        Span { blocker: Blocker { session, identity, token }, start_us: start.service_us, end }
    }

    /// Length of the part of the hold after the service time `from_us`.
    fn length_us(&self, from_us: u64) -> u64 {
        self.end.service_us.saturating_sub(self.start_us.max(from_us))
    }
}

/// Holds that ended during a long wait.
#[derive(Clone, Debug, Default)]
pub(super) struct Blockers(BTreeMap<Resource, Vec<Span>>);

impl Blockers {
    /// Remembers a hold that is ending. If there is no room, it replaces the shortest one.
    pub(super) fn remember(&mut self, sessions: &Sessions, resource: &Resource, hold: Hold, now: Moment) {
        if self.0.len() >= RESOURCES_MAX && !self.0.contains_key(resource) {
            return;
        }
        let spans = self.0.entry(resource.clone()).or_default();
        spans.sort_by_key(|span| Reverse(span.length_us(0)));
        spans.truncate(HOLDS_MAX - 1);
        spans.push(Span::new(sessions, hold, now));
    }

    /// Forgets the holds that blocked no current waiter. `first_wait` is the op of the oldest wait.
    pub(super) fn prune(&mut self, first_wait: impl Fn(&Resource) -> Option<u64>) {
        self.0.retain(|resource, spans| {
            let first = first_wait(resource).unwrap_or(u64::MAX);
            spans.retain(|span| span.end.op > first);
            !spans.is_empty()
        });
    }

    /// The sessions whose past or `current` holds overlap most with a wait from `start` until `now`.
    pub(super) fn main_blockers(
        &self,
        sessions: &Sessions,
        resource: &Resource,
        current: impl Iterator<Item = Hold>,
        start: Moment,
        now: Moment,
    ) -> Vec<Blocker> {
        // A hold did not delay the waiter if it begins in the op that ends the wait, or ended before the wait began.
        let current = current.take(HOLDS_MAX).filter(|hold| hold.start.op < now.op);
        let current: Vec<Span> = current.map(|hold| Span::new(sessions, hold, now)).collect();
        let past = self.0.get(resource).into_iter().flatten().filter(|span| span.end.op > start.op);

        let mut spans: Vec<&Span> = past.chain(&current).collect();
        spans.sort_by_key(|span| (Reverse(span.length_us(start.service_us)), span.blocker.token));

        // A session with several holds is listed once, with the hold that overlaps most.
        let mut blockers: Vec<Blocker> = Vec::new();
        for Span { blocker, .. } in spans {
            if blockers.len() < BLOCKERS_MAX && blockers.iter().all(|known| known.session != blocker.session) {
                blockers.push(blocker.clone());
            }
        }
        blockers
    }
}
