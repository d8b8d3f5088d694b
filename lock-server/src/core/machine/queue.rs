//! The queue of one lock, served in order of arrival.
//!
//! A waiter's place is the number of the op that added it to the queue. An op joins a queue at most once, so places are
//! unique and in order of arrival. Leaving takes O(log n), so expiring many waiters is cheap.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use lock_protocol::{Mode, RequestNumber, SessionId};

use super::steps::step;

/// A queued acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiter {
    pub(super) session: SessionId,
    /// Request number of the acquire, or of the release that carried the requeue.
    pub(super) acquire: RequestNumber,
    pub(super) mode: Mode,
    /// Service time at which the session joined the queue, in µs.
    pub(super) since_us: u64,
    /// Whether it belongs to a lock set. A set waits in the queues of all its locks, at the same
    /// place, and is granted all of them at once.
    pub(super) is_set: bool,
}

/// A lock's wait queue.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    waiters: BTreeMap<u64, Waiter>,
    /// Places of exclusive waiters, the only ones that block shared waiters. This index saves a search from scanning
    /// past thousands of shared waiters.
    exclusive: BTreeSet<u64>,
    /// Places of waiters that want only this lock. This index saves a search from scanning past thousands of lock sets
    /// that do not block them.
    singles: BTreeSet<u64>,
}

impl Queue {
    /// Joins the end of the queue. `place` must be greater than all other places.
    pub(super) fn join(&mut self, place: u64, waiter: Waiter) {
        assert!(self.waiters.last_key_value().is_none_or(|(&last, _)| last < place), "a place in the middle");
        if waiter.mode == Mode::Exclusive {
            self.exclusive.insert(place);
        }
        if !waiter.is_set {
            self.singles.insert(place);
        }
        self.waiters.insert(place, waiter);
    }

    /// Removes the waiter at this place.
    pub(super) fn leave(&mut self, place: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&place)?;
        self.exclusive.remove(&place);
        self.singles.remove(&place);
        Some(waiter)
    }

    pub(super) fn at(&self, place: u64) -> Option<&Waiter> {
        self.waiters.get(&place)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Whether there is an exclusive waiter.
    pub(super) fn wants_exclusive(&self) -> bool {
        !self.exclusive.is_empty()
    }

    /// Whether a waiter conflicts with a grant in this mode.
    pub(super) fn conflicts_with(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => !self.is_empty(),
            Mode::Shared => self.wants_exclusive(),
        }
    }

    /// Whether a waiter before this place conflicts with this mode.
    pub(super) fn is_blocked(&self, place: u64, mode: Mode) -> bool {
        let first = match mode {
            Mode::Shared => self.first_exclusive(),
            Mode::Exclusive => self.head().map(|(first, _)| first),
        };
        first.is_some_and(|first| first < place)
    }

    /// Place of the first exclusive waiter.
    pub(super) fn first_exclusive(&self) -> Option<u64> {
        self.exclusive.first().copied()
    }

    pub(super) fn head(&self) -> Option<(u64, &Waiter)> {
        self.waiters.first_key_value().map(|(&place, waiter)| (place, waiter))
    }

    /// The first waiter that wants only this lock.
    pub(super) fn first_single(&self) -> Option<(u64, &Waiter)> {
        let place = *self.singles.first()?;
        Some((place, self.at(place)?))
    }

    /// The places of the lock sets in this range.
    pub(super) fn sets(&self, places: Range<u64>) -> impl Iterator<Item = u64> {
        let waiters = (!places.is_empty()).then(|| self.waiters.range(places));
        let waiters = waiters.into_iter().flatten().inspect(|_| step());
        waiters.filter(|(_, waiter)| waiter.is_set).map(|(&place, _)| place)
    }

    /// Iterates from head to tail.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Waiter)> {
        self.from(Bound::Unbounded)
    }

    /// Iterates from this place to the tail.
    pub(super) fn from(&self, start: Bound<u64>) -> impl Iterator<Item = (u64, &Waiter)> {
        self.waiters.range((start, Bound::Unbounded)).inspect(|_| step()).map(|(&place, waiter)| (place, waiter))
    }
}
