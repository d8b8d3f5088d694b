//! The requests of a session that have no answer: numbers, floor, window and batches.
//!
//! A request gets its number when it is put in, and keeps it when it is sent again. So a request
//! whose answer was lost is executed once. Numbering and insertion are one step. Otherwise the
//! floor could pass a number that is not inserted yet, and the server would refuse that request for
//! ever.
//!
//! Several submissions may be in flight, and the server may execute them in any order. That is
//! harmless for requests about different locks. Two requests about one lock are never in two
//! submissions at once ([`Outbox::take`] ensures that), and within one submission they have the
//! order of their numbers. The repetition of a queued acquire is an exception. It is harmless,
//! because the server does not execute it again.
//!
//! At most one acquire, release, downgrade or upgrade and one cancel of a lock are unanswered.
//! Releases of grants that the client does not use can be added. So the outbox has few requests for
//! each lock.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{Command, LockName, Mode, REQUEST_WINDOW, Request, RequestNumber, SUBMISSION_MAX_REQUESTS};

use crate::mutant::{self, Mutant};

/// Identifies a batch, for its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(u64);

/// Requests that are sent together.
#[derive(Debug)]
pub struct Batch {
    /// Identifies the answer.
    pub id: BatchId,
    /// The floor when the batch was taken.
    pub floor: RequestNumber,
    /// In the order in which the server executes them.
    pub requests: Vec<Request>,
}

/// The requests without an answer.
#[derive(Debug)]
pub struct Outbox {
    next_number: u64,
    next_batch: u64,
    /// By number. The lowest is the floor.
    unanswered: BTreeMap<RequestNumber, Command>,
    /// Unanswered requests that are in no batch.
    unsent: BTreeSet<RequestNumber>,
    /// Unsent requests that were in a batch before. The server may have executed them.
    doubtful: BTreeSet<RequestNumber>,
    /// Unanswered releases that were written to a socket.
    written: BTreeSet<RequestNumber>,
    /// A wait for the write of a release has expired, and no batch was answered since.
    is_stalled: bool,
    batches: BTreeMap<BatchId, Vec<RequestNumber>>,
    names_in_flight: BTreeSet<LockName>,
    /// Queued acquires to repeat. Their numbers may be below the floor.
    again: BTreeMap<RequestNumber, Command>,
}

impl Default for Outbox {
    fn default() -> Self {
        Outbox::new()
    }
}

impl Outbox {
    /// An empty outbox.
    pub fn new() -> Self {
        Outbox {
            next_number: 1,
            next_batch: 1,
            unanswered: BTreeMap::new(),
            unsent: BTreeSet::new(),
            doubtful: BTreeSet::new(),
            written: BTreeSet::new(),
            is_stalled: false,
            batches: BTreeMap::new(),
            names_in_flight: BTreeSet::new(),
            again: BTreeMap::new(),
        }
    }

    /// Puts a command in, and returns its number.
    pub fn send(&mut self, command: Command) -> RequestNumber {
        while mutant::is(Mutant::ReusesNumbers) && self.unanswered.contains_key(&RequestNumber(self.next_number)) {
            self.next_number += 1;
        }
        let number = RequestNumber(self.next_number);
        self.next_number += 1;
        self.unanswered.insert(number, command);
        self.unsent.insert(number);
        number
    }

    /// Removes a request that was never sent. Returns false if it was. Its number is not used
    /// again.
    pub fn withdraw(&mut self, number: RequestNumber) -> bool {
        let is_fresh = !self.doubtful.contains(&number) && self.unsent.remove(&number);
        if is_fresh {
            self.unanswered.remove(&number);
        }
        is_fresh
    }

    /// Repeats a queued acquire. The server does not execute it again, but reports its state.
    pub fn ask_again(&mut self, number: RequestNumber, name: LockName, mode: Mode) {
        self.repeat(number, Command::Acquire { name, mode });
    }

    /// Like [`Outbox::ask_again`], for any acquire.
    pub fn repeat(&mut self, number: RequestNumber, acquire: Command) {
        if !mutant::is(Mutant::NeverAsksAgain) {
            self.again.insert(number, acquire);
        }
    }

    /// The floor: every request below it is answered, and the server never executes it again.
    pub fn floor(&self) -> RequestNumber {
        self.unanswered.first_key_value().map_or(RequestNumber(self.next_number), |(number, _)| *number)
    }

    /// Whether there may be something for [`Outbox::take`].
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || !self.again.is_empty()
    }

    /// The next batch. It leaves out requests about locks that occur in an unanswered batch, and
    /// requests beyond the window.
    pub fn take(&mut self) -> Option<Batch> {
        let floor = self.floor();
        let mut requests = Vec::new();
        while requests.len() < SUBMISSION_MAX_REQUESTS
            && let Some((number, command)) = self.again.pop_first()
        {
            requests.push(Request { number, command });
        }
        let mut numbers = Vec::new();
        let mut names = BTreeSet::new();
        for number in &self.unsent {
            if requests.len() >= SUBMISSION_MAX_REQUESTS || number.0 >= floor.0 + REQUEST_WINDOW {
                break;
            }
            let Some(command) = self.unanswered.get(number) else { continue };
            let is_in_flight = command.names().any(|name| self.names_in_flight.contains(name));
            if is_in_flight && !mutant::is(Mutant::AcquireDuringRelease) {
                continue;
            }
            names.extend(command.names().cloned());
            numbers.push(*number);
            requests.push(Request { number: *number, command: command.clone() });
        }
        if requests.is_empty() {
            return None;
        }
        for number in &numbers {
            self.unsent.remove(number);
            self.doubtful.remove(number);
        }
        self.names_in_flight.append(&mut names);
        debug_assert!(numbers.iter().all(|number| (floor.0..floor.0 + REQUEST_WINDOW).contains(&number.0)), "L20");
        let id = BatchId(self.next_batch);
        self.next_batch += 1;
        self.batches.insert(id, numbers);
        Some(Batch { id, floor, requests })
    }

    /// This release was written to the socket.
    pub fn on_written(&mut self, number: RequestNumber) {
        if self.unanswered.contains_key(&number) {
            self.written.insert(number);
        }
    }

    /// Whether a user should wait for the write of this release (C2). False if it has left the process
    /// or was withdrawn. Also false after an expired wait, so that an outage delays the users only once.
    pub fn is_worth_waiting(&self, number: RequestNumber) -> bool {
        !self.is_stalled && self.unanswered.contains_key(&number) && !self.written.contains(&number)
    }

    /// A user's wait for the write of this release has reached its time limit.
    pub fn on_wait_expired(&mut self, number: RequestNumber) {
        self.is_stalled |= self.is_worth_waiting(number);
    }

    /// The server answered every request of the batch.
    pub fn on_answered(&mut self, id: BatchId) {
        self.is_stalled = false;
        for number in self.batches.remove(&id).unwrap_or_default() {
            self.written.remove(&number);
            if let Some(command) = self.unanswered.remove(&number) {
                for name in command.names() {
                    self.names_in_flight.remove(name);
                }
            }
        }
    }

    /// The server may have executed the batch or not. Its requests are sent again under the same
    /// numbers.
    pub fn on_unanswered(&mut self, id: BatchId) {
        for number in self.batches.remove(&id).unwrap_or_default() {
            if let Some(command) = self.unanswered.get(&number) {
                for name in command.names() {
                    self.names_in_flight.remove(name);
                }
                self.unsent.insert(number);
                self.doubtful.insert(number);
            }
        }
    }

    /// The connection has ended, and no batch on it will be answered.
    pub fn on_disconnected(&mut self) {
        let ids: Vec<BatchId> = self.batches.keys().copied().collect();
        for id in ids {
            self.on_unanswered(id);
        }
        if mutant::is(Mutant::ReusesNumbers) {
            self.next_number = self.next_number.saturating_sub(8).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(name: &str) -> Command {
        Command::Acquire { name: LockName::new(name).expect("a name"), mode: Mode::Shared }
    }

    fn numbers(batch: &Batch) -> Vec<u64> {
        batch.requests.iter().map(|request| request.number.0).collect()
    }

    #[test]
    fn a_batch_whose_answer_was_lost_is_sent_again_under_the_same_numbers() {
        let mut outbox = Outbox::new();
        outbox.send(acquire("a"));
        outbox.send(acquire("b"));
        let first = outbox.take().expect("there is something to send");
        assert_eq!(numbers(&first), [1, 2]);
        assert!(outbox.take().is_none());
        outbox.send(acquire("c"));
        outbox.on_disconnected();
        assert_eq!(numbers(&outbox.take().expect("there is something to send")), [1, 2, 3]);
        assert_eq!(outbox.floor(), RequestNumber(1));
    }

    #[test]
    fn only_a_request_that_was_never_sent_is_withdrawn() {
        let mut outbox = Outbox::new();
        let first = outbox.send(acquire("a"));
        outbox.take().expect("there is something to send");
        let second = outbox.send(acquire("b"));
        assert!(outbox.withdraw(second) && !outbox.withdraw(second));
        assert!(!outbox.withdraw(first), "under way");
        outbox.on_disconnected();
        assert!(!outbox.withdraw(first), "it may have been executed");
        let again = outbox.take().expect("there is something to send");
        assert_eq!((numbers(&again), outbox.send(acquire("c"))), (vec![1], RequestNumber(3)));
    }

    #[test]
    fn two_requests_about_one_lock_are_never_in_two_submissions_at_once() {
        let mut outbox = Outbox::new();
        outbox.send(acquire("a"));
        let first = outbox.take().expect("there is something to send");
        outbox.send(Command::Cancel { name: LockName::new("a").expect("a name"), acquire: RequestNumber(1) });
        outbox.send(acquire("b"));
        let second = outbox.take().expect("there is something to send");
        assert_eq!(numbers(&second), [3]);
        outbox.on_answered(first.id);
        assert_eq!(numbers(&outbox.take().expect("there is something to send")), [2]);
        assert_eq!(outbox.floor(), RequestNumber(2));
        outbox.on_answered(second.id);
        assert_eq!(outbox.floor(), RequestNumber(2));
    }

    #[test]
    fn requests_beyond_the_window_wait_until_the_floor_rises() {
        let mut outbox = Outbox::new();
        for i in 0..REQUEST_WINDOW + 10 {
            outbox.send(acquire(&format!("lock-{i}")));
        }
        let mut taken = Vec::new();
        while let Some(batch) = outbox.take() {
            assert!(batch.requests.len() <= SUBMISSION_MAX_REQUESTS);
            taken.push(batch);
        }
        let greatest = taken.iter().flat_map(numbers).max().expect("some were taken");
        assert_eq!(greatest, REQUEST_WINDOW);
        outbox.on_answered(taken[0].id);
        assert_eq!(numbers(&outbox.take().expect("there is something to send")).len(), 10);
    }

    #[test]
    fn c2_after_an_expired_wait_no_user_waits_until_the_next_answer() {
        let mut outbox = Outbox::new();
        let written = outbox.send(acquire("a"));
        let batch = outbox.take().expect("there is something to send");
        outbox.on_written(written);
        let (first, second) = (outbox.send(acquire("b")), outbox.send(acquire("c")));
        outbox.on_wait_expired(written);
        assert!(!outbox.is_worth_waiting(written) && outbox.is_worth_waiting(second));
        outbox.on_wait_expired(first);
        assert!(!outbox.is_worth_waiting(second));
        outbox.on_answered(batch.id);
        assert!(outbox.is_worth_waiting(second));
    }

    #[test]
    fn a_repeated_acquire_has_its_old_number_and_does_not_hold_the_floor() {
        let mut outbox = Outbox::new();
        outbox.send(acquire("a"));
        let first = outbox.take().expect("there is something to send");
        outbox.on_answered(first.id);
        assert_eq!(outbox.floor(), RequestNumber(2));
        outbox.ask_again(RequestNumber(1), LockName::new("a").expect("a name"), Mode::Shared);
        let again = outbox.take().expect("there is something to send");
        assert_eq!((numbers(&again), again.floor), (vec![1], RequestNumber(2)));
        outbox.on_unanswered(again.id);
        assert!(outbox.take().is_none());
    }
}
