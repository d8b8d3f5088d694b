//! A session's unanswered requests: their numbers, floor, window and batches.
//!
//! A request gets its number when it is added, and keeps it when it is resent, so a request whose answer was lost is
//! executed only once. Numbering and insertion are a single step. Otherwise the floor could pass a number that has not
//! been inserted yet, and the server would reject that request forever.
//!
//! Several submissions may be in flight, and the server may execute them in any order. That is only harmless for
//! requests about different locks, so a request waits while another one about its lock is in flight ([`Outbox::take`]
//! ensures that), and within a submission requests are ordered by number. There are two harmless exceptions: the server
//! does not execute a resent queued acquire again, and a plain acquire that overtakes a release changes nothing (L13).
//!
//! Each lock has at most one unanswered acquire, downgrade or upgrade, one release and one cancel, plus any releases of
//! grants that the client is not using. The outbox therefore holds only a few requests per lock.
//!
//! **A request that frees something does not wait behind acquires.** Requests are sent in numerical order, because the
//! server accepts only numbers near the floor. Acquires in a backlog therefore take only multiples of
//! [`NUMBER_SPACING`], and a later release takes the first gap that is still ahead. Under any load, acquires keep their
//! share of the numbers.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{
    Command, LockName, Mode, Outcome, REQUEST_WINDOW, Request, RequestNumber, SUBMISSION_MAX_REQUESTS,
};

use crate::core::queued::QueuedAcquires;
use crate::core::tickets::{GrantKey, Tickets, Transfer};

/// Maximum number of submissions in flight per session. Having more than one hides the round trip, while a small number
/// lets batches grow under load.
pub(crate) const SUBMISSIONS_IN_FLIGHT: usize = 4;
/// The number of unsent requests at which acquires start to leave gaps.
const BACKLOG_THRESHOLD: usize = 32;
/// The distance between the numbers of such acquires. The window still holds four full batches of them.
const NUMBER_SPACING: u64 = 4;
/// Maximum number of resent acquires in a batch.
const RESENDS_MAX: usize = 48;

/// Identifies a batch, to match it with its answer.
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

/// The unanswered requests.
#[derive(Debug)]
pub struct Outbox {
    next_number: u64,
    /// No request from this number on has been sent, and only multiples of [`NUMBER_SPACING`] are taken.
    gaps_from: u64,
    next_batch: u64,
    /// Keyed by number. The lowest is the floor.
    unanswered: BTreeMap<RequestNumber, Command>,
    /// Unanswered requests that are not in any batch.
    unsent: BTreeSet<RequestNumber>,
    /// Unsent requests that were in a batch before. The server may have executed them.
    in_doubt: BTreeSet<RequestNumber>,
    /// Unanswered releases that were written to a socket.
    written: BTreeSet<RequestNumber>,
    /// A wait for a release to be written has timed out, and no batch has been answered since.
    is_stalled: bool,
    batches: BTreeMap<BatchId, Vec<RequestNumber>>,
    /// How many requests in batches refer to each lock.
    names_in_flight: BTreeMap<LockName, u32>,
    /// Queued acquires. Their numbers may be below the floor.
    pub(crate) queued: QueuedAcquires,
    pub(crate) tickets: Tickets,
}

impl Default for Outbox {
    fn default() -> Self {
        Outbox::new()
    }
}

impl Outbox {
    /// Creates an empty outbox.
    pub fn new() -> Self {
        Outbox {
            next_number: 1,
            gaps_from: 1,
            next_batch: 1,
            unanswered: BTreeMap::new(),
            unsent: BTreeSet::new(),
            in_doubt: BTreeSet::new(),
            written: BTreeSet::new(),
            is_stalled: false,
            batches: BTreeMap::new(),
            names_in_flight: BTreeMap::new(),
            queued: QueuedAcquires::default(),
            tickets: Tickets::default(),
        }
    }

    /// Adds a command, and returns its number.
    pub fn send(&mut self, command: Command) -> RequestNumber {
        let number = RequestNumber(self.choose_number(&command));
        self.next_number = self.next_number.max(number.0 + 1);
        debug_assert!(number >= self.floor() || self.unanswered.is_empty(), "the floor never falls");
        self.unanswered.insert(number, command);
        self.unsent.insert(number);
        number
    }

    /// Chooses the number for a new request. Without a backlog, it is simply the next one. With a backlog, a request
    /// that frees something takes the first gap, and any other request takes the next multiple of [`NUMBER_SPACING`].
    fn choose_number(&mut self, command: &Command) -> u64 {
        // A set's cancel can follow an acquire that is still in the backlog.
        let follows = matches!(command, Command::Cancel { acquire, .. } if acquire.0 >= self.gaps_from);
        let number = if self.unsent.len() < BACKLOG_THRESHOLD {
            self.next_number
        } else if frees(command) && !follows {
            let first = self.gaps_from.max(self.floor().0);
            first + u64::from(first.is_multiple_of(NUMBER_SPACING))
        } else {
            return self.next_number.next_multiple_of(NUMBER_SPACING);
        };
        self.gaps_from = number + 1;
        number
    }

    /// Removes a request that was never sent. Returns false if it has been sent. Its number is not reused.
    pub fn withdraw(&mut self, number: RequestNumber) -> bool {
        let is_fresh = !self.in_doubt.contains(&number) && self.unsent.remove(&number);
        if is_fresh {
            self.unanswered.remove(&number);
            self.tickets.unanswered_requests.remove(&number);
        }
        is_fresh
    }

    /// Called when the caller of a transfer stops waiting. A transfer that was never sent becomes a plain release, and
    /// the result is [`Transfer::Planned`].
    pub(crate) fn end_transfer(&mut self, grant: &GrantKey) -> Option<Transfer> {
        match self.tickets.transfers.remove(grant)? {
            Transfer::Requested(number) if self.unsent.contains(&number) && !self.in_doubt.contains(&number) => {
                self.tickets.unanswered_requests.remove(&number).map(Transfer::Planned)
            }
            transfer => Some(transfer),
        }
    }

    /// Whether there is a transfer or claim that is not in a batch yet.
    pub(super) fn has_unsent_ticket(&self) -> bool {
        self.tickets.unanswered_requests.keys().any(|number| self.unsent.contains(number))
    }

    /// Resends a queued acquire. The server does not execute it again, but reports its state.
    pub fn ask_again(&mut self, number: RequestNumber, name: LockName, mode: Mode) {
        self.queued.insert_and_resend(number, Command::Acquire { name, mode });
    }

    /// The floor: every request below it has been answered, and the server never executes it again.
    pub fn floor(&self) -> RequestNumber {
        self.unanswered.first_key_value().map_or(RequestNumber(self.next_number), |(number, _)| *number)
    }

    /// Whether there may be something for [`Outbox::take`].
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || self.queued.has_due()
    }

    /// Whether a user must send the unsent requests, or wake the clerk to do so. At the submission limit, they have to
    /// wait for an answer or a new connection, and the clerk checks the outbox after either.
    pub(crate) fn needs_sender(&self) -> bool {
        self.has_unsent() && self.batches.len() < SUBMISSIONS_IN_FLIGHT
    }

    /// Whether the next batch probably frees something.
    pub(crate) fn is_urgent(&self) -> bool {
        self.unsent.iter().take(2 * BACKLOG_THRESHOLD).filter_map(|number| self.unanswered.get(number)).any(frees)
    }

    /// Takes the next batch: resent queued acquires first, then unsent requests. It leaves out requests that must wait
    /// for an unanswered batch, and requests beyond the window. Returns `None` if nothing is left.
    pub fn take(&mut self) -> Option<Batch> {
        let floor = self.floor();
        let mut requests: Vec<_> = std::iter::from_fn(|| self.queued.next_due()).take(RESENDS_MAX).collect();
        let repeats = requests.len();
        self.append_sendable(floor, &mut requests);
        if requests.is_empty() {
            return None;
        }

        // Resent acquires do not count as in flight, because the server does not execute them again.
        let mut numbers = Vec::new();
        for Request { number, command } in &requests[repeats..] {
            debug_assert!((floor.0..floor.0 + REQUEST_WINDOW).contains(&number.0), "L20");
            self.unsent.remove(number);
            self.in_doubt.remove(number);
            self.gaps_from = self.gaps_from.max(number.0 + 1);
            for name in command.names() {
                *self.names_in_flight.entry(name.clone()).or_default() += 1;
            }
            numbers.push(*number);
        }

        let id = BatchId(self.next_batch);
        self.next_batch += 1;
        self.batches.insert(id, numbers);
        Some(Batch { id, floor, requests })
    }

    /// Appends the unsent requests that may be sent, in numerical order, until the batch is full.
    fn append_sendable(&self, floor: RequestNumber, requests: &mut Vec<Request>) {
        for number in &self.unsent {
            // The server does not execute numbers beyond the window (L20).
            if requests.len() >= SUBMISSION_MAX_REQUESTS || number.0 >= floor.0 + REQUEST_WINDOW {
                break;
            }
            let Some(command) = self.unanswered.get(number) else { continue };

            // This batch could overtake the earlier request about the same lock.
            let is_in_flight = command.names().any(|name| self.names_in_flight.contains_key(name));
            let may_overtake =
                matches!(command, Command::Acquire { .. }) && !self.tickets.unanswered_requests.contains_key(number);
            if is_in_flight && !may_overtake {
                continue;
            }
            requests.push(Request { number: *number, command: command.clone() });
        }
    }

    /// Records that this release was written to the socket.
    pub fn on_written(&mut self, number: RequestNumber) {
        if self.unanswered.contains_key(&number) {
            self.written.insert(number);
        }
    }

    /// Whether a user should wait for this release to be written (C2). False if it has left the process or was
    /// withdrawn. Also false after a wait has timed out, so that an outage delays users only once.
    pub fn is_worth_waiting(&self, number: RequestNumber) -> bool {
        !self.is_stalled && self.unanswered.contains_key(&number) && !self.written.contains(&number)
    }

    /// Records that a user's wait for this release to be written has timed out.
    pub fn on_wait_expired(&mut self, number: RequestNumber) {
        self.is_stalled |= self.is_worth_waiting(number);
    }

    /// Records that the server answered every request in the batch.
    pub fn on_answered(&mut self, id: BatchId) {
        self.is_stalled = false;
        for number in self.batches.remove(&id).unwrap_or_default() {
            self.written.remove(&number);
            if let Some(command) = self.unanswered.remove(&number) {
                remove_from_in_flight(&mut self.names_in_flight, &command);
            }
        }
    }

    /// Like [`Outbox::on_answered`], but also returns the requests whose outcome is final.
    ///
    /// A full cluster has a small window, and does not execute a request beyond it. A request that only frees something
    /// is resent under the same number. It holds the floor back, so the window reaches it.
    pub(crate) fn on_outcomes(
        &mut self,
        id: BatchId,
        requests: Vec<Request>,
        outcomes: Vec<Outcome>,
    ) -> (Vec<Request>, Vec<Outcome>) {
        self.on_answered(id);
        let mut final_requests = Vec::new();
        let mut final_outcomes = Vec::new();
        for (request, outcome) in requests.into_iter().zip(outcomes) {
            // Every outcome of a transfer or claim is final, because its caller receives the rejection.
            let has_ticket = self.tickets.on_outcome(&request, &outcome);
            let only_frees =
                frees(&request.command) && !matches!(request.command, Command::Release { requeue: Some(_), .. });
            let is_beyond_window = only_frees && matches!(outcome, Outcome::LimitReached { .. });
            if is_beyond_window && !has_ticket {
                self.unanswered.insert(request.number, request.command);
                self.unsent.insert(request.number);
                self.in_doubt.insert(request.number);
            } else {
                final_requests.push(request);
                final_outcomes.push(outcome);
            }
        }
        (final_requests, final_outcomes)
    }

    /// Handles a batch that the server may or may not have executed. Its requests are resent under the same numbers.
    pub fn on_unanswered(&mut self, id: BatchId) {
        for number in self.batches.remove(&id).unwrap_or_default() {
            if let Some(command) = self.unanswered.get(&number) {
                remove_from_in_flight(&mut self.names_in_flight, command);
                self.unsent.insert(number);
                self.in_doubt.insert(number);
            }
        }
    }

    /// Called when the connection has closed, so that no batch on it will be answered.
    pub fn on_disconnected(&mut self) {
        let ids: Vec<BatchId> = self.batches.keys().copied().collect();
        for id in ids {
            self.on_unanswered(id);
        }
    }
}

fn remove_from_in_flight(names_in_flight: &mut BTreeMap<LockName, u32>, command: &Command) {
    for name in command.names() {
        match names_in_flight.get_mut(name) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(names_in_flight.remove(name)),
        }
    }
}

/// Whether other sessions may be waiting for this command.
fn frees(command: &Command) -> bool {
    matches!(
        command,
        Command::Release { .. } | Command::ReleasePermit { .. } | Command::Cancel { .. } | Command::Downgrade { .. }
    )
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
    fn a_batch_whose_answer_was_lost_is_resent_with_the_same_numbers() {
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
    fn a_request_waits_while_another_one_about_its_lock_is_in_flight() {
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
    fn l13_an_acquire_follows_a_release_at_once_and_the_next_request_waits_for_both() {
        let mut outbox = Outbox::new();
        let name = LockName::new("a").expect("a name");
        outbox.send(Command::Release { name, token: lock_protocol::FencingToken(5), requeue: None });
        let release = outbox.take().expect("there is something to send");
        let number = outbox.send(acquire("a"));
        let early = outbox.take().expect("there is something to send");
        outbox.send(cancel("a", number));
        outbox.on_answered(early.id);
        assert!(outbox.take().is_none());
        outbox.on_answered(release.id);
        assert_eq!(numbers(&outbox.take().expect("there is something to send")), [3]);
    }

    #[test]
    fn a_request_needs_a_sender_only_below_the_submission_limit() {
        let mut outbox = Outbox::new();
        for i in 0..SUBMISSIONS_IN_FLIGHT {
            outbox.send(acquire(&format!("lock-{i}")));
            assert!(outbox.needs_sender() && outbox.take().is_some() && !outbox.needs_sender());
        }
        outbox.send(acquire("a"));
        assert!(!outbox.needs_sender());
        outbox.on_answered(BatchId(1));
        assert!(outbox.needs_sender());
    }

    #[test]
    fn requests_beyond_the_window_wait_until_the_floor_rises() {
        let mut outbox = Outbox::new();
        for i in 0..REQUEST_WINDOW {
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
        assert_eq!(numbers(&outbox.take().expect("there is something to send"))[0], REQUEST_WINDOW + NUMBER_SPACING);
    }

    fn cancel(name: &str, acquire: RequestNumber) -> Command {
        Command::Cancel { name: LockName::new(name).expect("a name"), acquire }
    }

    #[test]
    fn a_freeing_request_is_in_the_next_batch_despite_20_000_new_and_20_000_resent_acquires() {
        let mut outbox = Outbox::new();
        let mut sent = BTreeSet::new();
        for i in 0..20_000 {
            outbox.send(acquire(&format!("new-{i}")));
            outbox.queued.insert_and_resend(RequestNumber(0), acquire(&format!("old-{i}")));
        }
        while !outbox.unsent.is_empty() {
            let floor = outbox.floor();
            let urgent = [(); 100].map(|()| outbox.send(cancel("a", RequestNumber(0))).0);
            assert!(outbox.is_urgent());
            let batch = outbox.take().expect("there is something to send");
            let numbers = numbers(&batch);
            assert!(batch.floor >= floor && urgent.iter().all(|number| numbers.contains(number)));
            assert!(numbers.into_iter().all(|number| number == 0 || sent.insert(number)), "L20");
            outbox.on_answered(batch.id);
        }
    }

    #[test]
    fn a_cancel_does_not_overtake_its_acquire() {
        let mut outbox = Outbox::new();
        let acquires = [(); 2 * BACKLOG_THRESHOLD].map(|()| outbox.send(acquire("a")));
        assert!(acquires.into_iter().rev().all(|number| outbox.send(cancel("a", number)) > number));
    }

    #[test]
    fn a_cancel_beyond_the_window_of_a_full_cluster_holds_back_the_floor_and_is_resent() {
        let mut outbox = Outbox::new();
        outbox.send(acquire("a"));
        let number = outbox.send(cancel("b", RequestNumber(0)));
        let batch = outbox.take().expect("there is something to send");
        let refused = vec![Outcome::LimitReached { limit: "window".into() }; 2];
        assert_eq!(outbox.on_outcomes(batch.id, batch.requests, refused).0.len(), 1);
        let again = outbox.take().expect("there is something to send");
        assert_eq!((numbers(&again), again.floor), (vec![number.0], number));
    }

    #[test]
    fn c2_after_an_expired_wait_no_user_waits_until_the_next_answer() {
        let mut outbox = Outbox::new();
        let written = outbox.send(acquire("a"));
        let batch = outbox.take().expect("there is something to send");
        outbox.on_written(written);
        let first = outbox.send(acquire("b"));
        let second = outbox.send(acquire("c"));
        outbox.on_wait_expired(written);
        assert!(!outbox.is_worth_waiting(written) && outbox.is_worth_waiting(second));
        outbox.on_wait_expired(first);
        assert!(!outbox.is_worth_waiting(second));
        outbox.on_answered(batch.id);
        assert!(outbox.is_worth_waiting(second));
    }

    #[test]
    fn a_resent_acquire_keeps_its_number_and_does_not_hold_back_the_floor() {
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
