//! A session's deduplication window, which ensures that each request number is executed at most once.
//!
//! The client numbers its requests, and repeats each until it has the answer. Its floor is the lowest unanswered
//! number. Outcomes are remembered from the floor up to the floor plus the window size, so their number is bounded. A
//! request below the floor is rejected: its outcome has been forgotten, so the machine cannot know whether it was
//! executed.
//!
//! The outcome of an acquire is not remembered, because it can change: another session's release turns "queued" into
//! "granted". The lock's entry contains the acquire's number, and a retry is answered from there, even if it is below
//! the floor.

use std::collections::BTreeMap;

use lock_protocol::{Outcome, RequestNumber};
use serde::{Deserialize, Serialize};

/// What is remembered about a request. Append-only, because it is part of snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RequestRecord {
    /// An acquire that was granted or queued. The lock's entry has its current outcome.
    Acquire,
    /// A release whose requeue was granted or queued. The lock's entry has its current outcome.
    Requeue,
    /// Any other request. Its outcome does not change.
    Outcome(Outcome),
    /// The cancel arrived before its request, whose acquire or requeue must not be executed.
    CancelledInAdvance,
}

/// What to do with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Execute it, then record its outcome.
    New,
    /// Answer it from what is remembered.
    Repeated(RequestRecord),
    /// Reject it, because its number is below the floor.
    BelowFloor,
    /// Reject it, because its number is beyond the window.
    BeyondWindow,
}

/// The remembered requests of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Window {
    floor: RequestNumber,
    done: BTreeMap<RequestNumber, RequestRecord>,
}

impl Window {
    pub(super) fn floor(&self) -> RequestNumber {
        self.floor
    }

    /// Number of remembered requests.
    pub(super) fn len(&self) -> u64 {
        self.done.len() as u64
    }

    /// Forgets requests below the floor. A late message may contain a lower floor, which has no
    /// effect.
    pub(super) fn raise_floor(&mut self, floor: RequestNumber) {
        if floor <= self.floor {
            return;
        }
        self.floor = floor;
        while let Some(entry) = self.done.first_entry().filter(|entry| *entry.key() < floor) {
            entry.remove();
        }
    }

    /// Decides what to do with a request. A previously larger window may have admitted a number that is beyond the
    /// current one. Such a request was executed, so a retry gets the same answer.
    pub(super) fn admit(&self, number: RequestNumber, window: u64) -> Admission {
        if number < self.floor {
            return Admission::BelowFloor;
        }
        match self.done.get(&number) {
            Some(done) => Admission::Repeated(done.clone()),
            None if number.0 - self.floor.0 >= window => Admission::BeyondWindow,
            None => Admission::New,
        }
    }

    /// Remembers a request that was admitted.
    pub(super) fn record(&mut self, number: RequestNumber, done: RequestRecord) {
        self.done.insert(number, done);
    }

    /// All remembered requests, by number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (RequestNumber, &RequestRecord)> {
        self.done.iter().map(|(&number, done)| (number, done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_below_the_floor_are_forgotten_and_refused() {
        let mut window = Window::default();
        for number in 0..10 {
            window.record(RequestNumber(number), RequestRecord::Acquire);
        }
        window.raise_floor(RequestNumber(7));
        window.raise_floor(RequestNumber(3));
        assert_eq!(window.floor(), RequestNumber(7));
        assert_eq!(window.iter().count(), 3);
        assert_eq!(window.admit(RequestNumber(6), 4), Admission::BelowFloor);
        assert_eq!(window.admit(RequestNumber(7), 4), Admission::Repeated(RequestRecord::Acquire));
        assert_eq!(window.admit(RequestNumber(10), 4), Admission::New);
        assert_eq!(window.admit(RequestNumber(11), 4), Admission::BeyondWindow);
        assert_eq!(window.admit(RequestNumber(u64::MAX), 4), Admission::BeyondWindow);
        assert_eq!(window.admit(RequestNumber(9), 1), Admission::Repeated(RequestRecord::Acquire), "it was executed");
    }
}
