//! Recent changes to watched locks, kept for the clients that watch them (L26).
//!
//! One log serves all watchers, each of which fetches whatever follows its position, so a slow watcher needs no extra
//! memory and does not delay others. Each prefix has an index of its changes, so the cost of a fetch does not depend on
//! the changes under other prefixes.
//!
//! If the log does not have all changes since a position, the watcher is told so and reads the state again. This
//! happens when:
//!
//! - The position is from another primary, or from an earlier term of this one.
//! - The log has dropped a change for the prefix, because it exceeded [`LOG_MAX_BYTES`].
//! - The prefix was forgotten, because its last watch ended or no client fetched its changes for [`IDLE_MAX`]. A new
//!   watch on the same prefix gets a different number, because the log is missing the changes in between.
//!
//! Why no change is missed: the watch on a prefix begins in the same step that reads the client's first page, so the
//! log has every later change, and each answer begins where the previous one ended.

use std::collections::VecDeque;
use std::time::Duration;

use lock_protocol::{Changes, LockChange, LockEvent, LockName, PermitChanges, PermitEvent, WatchPosition};

use crate::core::prefixes::Prefixes;

/// Maximum size of the changes in the log, in bytes. Beyond that, the oldest are dropped.
const LOG_MAX_BYTES: usize = 64 << 20;
/// A prefix is forgotten if no client has fetched its changes for this long. Longer than
/// [`lock_protocol::WATCH_WAIT_MAX_MS`].
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of prefixes watched at a time.
pub const PREFIXES_MAX: usize = 40_000;
/// An answer ends with the change that reaches this size.
const ANSWER_BYTES: usize = 128 << 10;

/// The change log. `N` notifies the watchers of a prefix. Locks and semaphores each have their own log, with changes of
/// type `E`.
#[derive(Debug)]
pub struct ChangeLog<N, E = LockEvent> {
    /// Number of the next watch. `None` unless this member is the active primary.
    next_watch: Option<u64>,
    /// Number of the first change in the log. Numbering starts at 0 when this member becomes the active primary.
    first_number: u64,
    /// Each change, with its share of `bytes`.
    events: VecDeque<(E, usize)>,
    /// Memory used by the changes and their index entries.
    bytes: usize,
    prefixes: Prefixes<Watch<N>>,
    /// See [`ChangeLog::take_unwatched`].
    unwatched: Vec<String>,
}

/// A watched prefix.
#[derive(Debug)]
struct Watch<N> {
    number: u64,
    /// The log has all of the prefix's changes from this number on.
    from: u64,
    /// Numbers of the prefix's changes in the log, in order.
    index: VecDeque<u64>,
    /// When a client last fetched the changes.
    fetched_at: Duration,
    notifier: N,
}

impl<N> Watch<N> {
    /// Whether the log has all of the prefix's changes from this position up to `next`.
    fn has_changes_since(&self, position: WatchPosition, next: u64) -> bool {
        // A prefix gets a new watch number in each term, and after it has been forgotten. The log may be missing the
        // changes since a position with a different number.
        self.number == position.watch && (self.from..=next).contains(&position.next)
    }

    /// Called when the log drops its oldest change, which has this number and this prefix.
    fn on_dropped(&mut self, number: u64) {
        // The change can be older than the watch.
        if self.index.pop_front_if(|first| *first == number).is_some() {
            self.from = number + 1;
            if self.index.len() < self.index.capacity() / 4 {
                self.index.shrink_to_fit();
            }
        }
    }
}

impl<N, E> Default for ChangeLog<N, E> {
    fn default() -> Self {
        ChangeLog {
            next_watch: None,
            first_number: 0,
            events: VecDeque::new(),
            bytes: 0,
            prefixes: Prefixes::default(),
            unwatched: Vec::new(),
        }
    }
}

impl<N: Clone, E: LoggedChange> ChangeLog<N, E> {
    /// Called when this member becomes the active primary. Its watches are numbered from `first_watch`. No other term
    /// of any member may use these numbers, so the caller picks a random one.
    pub fn begin(&mut self, first_watch: u64) {
        *self = ChangeLog { next_watch: Some(first_watch), ..ChangeLog::default() };
    }

    /// Called when this member stops being the active primary. Returns the notifiers of all watchers.
    pub fn end(&mut self) -> Vec<N> {
        let ended = std::mem::take(self);
        ended.prefixes.iter().map(|(_, watch)| watch.notifier.clone()).collect()
    }

    fn next(&self) -> u64 {
        self.first_number + self.events.len() as u64
    }

    /// Starts watching a prefix, or joins an existing watch. Returns the position of the next change, or `None` if too
    /// many prefixes are watched or this member is not the active primary.
    pub fn watch(&mut self, prefix: &str, now: Duration, notifier: impl FnOnce() -> N) -> Option<WatchPosition> {
        let next = self.next();
        let number = self.next_watch?;
        if let Some(watch) = self.prefixes.get_mut(prefix) {
            watch.fetched_at = now;
            return Some(WatchPosition { watch: watch.number, next });
        }
        if self.prefixes.len() >= PREFIXES_MAX {
            return None;
        }
        self.next_watch = Some(number.wrapping_add(1));
        let watch = Watch { number, from: next, index: VecDeque::new(), fetched_at: now, notifier: notifier() };
        self.prefixes.insert(prefix, watch);
        Some(WatchPosition { watch: number, next })
    }

    /// Deletes the prefixes without a recent fetch, and returns them.
    pub fn forget_idle(&mut self, now: Duration) -> Vec<String> {
        let idle = self.prefixes.iter().filter(|(_, watch)| now.saturating_sub(watch.fetched_at) > IDLE_MAX);
        let idle: Vec<String> = idle.map(|(prefix, _)| prefix.to_owned()).collect();
        for prefix in &idle {
            self.forget(prefix);
        }
        idle
    }

    pub(crate) fn is_watched(&mut self, prefix: &str) -> bool {
        self.prefixes.get_mut(prefix).is_some()
    }

    /// Deletes a prefix whose last watch has ended (C7).
    pub(crate) fn unwatch(&mut self, prefix: &str) {
        if self.is_watched(prefix) {
            self.forget(prefix);
            self.unwatched.push(prefix.to_owned());
        }
    }

    /// Takes the prefixes that [`ChangeLog::unwatch`] has deleted and that have not been watched again since.
    pub(crate) fn take_unwatched(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unwatched).into_iter().filter(|prefix| !self.is_watched(prefix)).collect()
    }

    fn forget(&mut self, prefix: &str) {
        self.prefixes.remove(prefix);
        if self.prefixes.len() == 0 {
            self.first_number = self.next();
            self.events = VecDeque::new();
            self.bytes = 0;
        }
    }

    /// Appends changes. Returns the notifiers of their watchers.
    pub fn append(&mut self, events: Vec<E>) -> Vec<N> {
        let mut told = Vec::new();
        let first_new = self.next();
        for event in events {
            let number = self.next();
            let mut bytes = event.size_bytes();
            self.prefixes.for_each_matching(event.name().as_str(), |watch| {
                if watch.index.back().is_none_or(|last| *last < first_new) {
                    told.push(watch.notifier.clone());
                }
                watch.index.push_back(number);
                bytes += size_of_val(&number);
            });
            self.bytes += bytes;
            self.events.push_back((event, bytes));
        }
        while self.bytes > LOG_MAX_BYTES
            && let Some((dropped, bytes)) = self.events.pop_front()
        {
            self.prefixes.for_each_matching(dropped.name().as_str(), |watch| watch.on_dropped(self.first_number));
            self.bytes -= bytes;
            self.first_number += 1;
        }
        told
    }

    /// Returns the notifier of a prefix if a fetch from this position would return no changes yet.
    pub fn notifier_if_current(&mut self, prefix: &str, position: WatchPosition, now: Duration) -> Option<N> {
        let next = self.next();
        let watch = self.prefixes.get_mut(prefix).filter(|watch| watch.has_changes_since(position, next))?;
        watch.fetched_at = now;
        let is_current = watch.index.back().is_none_or(|last| *last < position.next);
        is_current.then(|| watch.notifier.clone())
    }

    /// Returns a prefix's changes from a position on, or [`LoggedChange::LOST`] if the log may be missing some.
    pub fn fetch(&mut self, prefix: &str, position: WatchPosition, now: Duration) -> E::Answer {
        let mut next = self.next();
        let Some(watch) = self.prefixes.get_mut(prefix) else { return E::LOST };
        if !watch.has_changes_since(position, next) {
            return E::LOST;
        }
        watch.fetched_at = now;

        let mut changes = Vec::new();
        let mut bytes = 0;
        for &number in watch.index.range(watch.index.partition_point(|number| *number < position.next)..) {
            if bytes >= ANSWER_BYTES {
                next = number;
                break;
            }
            let (event, _) = &self.events[usize::try_from(number - self.first_number).expect("it is in the log")];
            bytes += event.size_bytes();
            changes.push(event.clone());
        }
        E::next(changes, WatchPosition { watch: watch.number, next })
    }
}

/// A change that a [`ChangeLog`] keeps.
pub trait LoggedChange: Clone {
    /// The answer to a fetch.
    type Answer: PartialEq;
    /// The answer if changes are missing.
    const LOST: Self::Answer;
    /// Builds the answer that contains these changes.
    fn next(events: Vec<Self>, position: WatchPosition) -> Self::Answer;
    /// Name of the lock or semaphore.
    fn name(&self) -> &LockName;
    /// Approximate memory used by the change.
    fn size_bytes(&self) -> usize;
}

impl LoggedChange for LockEvent {
    type Answer = Changes;
    const LOST: Changes = Changes::Lost;

    fn next(events: Vec<Self>, position: WatchPosition) -> Changes {
        Changes::Next { events, position }
    }

    fn name(&self) -> &LockName {
        &self.name
    }

    fn size_bytes(&self) -> usize {
        let texts = match &self.change {
            LockChange::Granted(holder) => holder.client.len() + holder.host.len(),
            LockChange::Waiting(waiter) => waiter.client.len() + waiter.host.len(),
            LockChange::Published { value, .. } => value.as_str().len(),
            _ => 0,
        };
        size_of::<Self>() + self.name.as_str().len() + texts
    }
}

impl LoggedChange for PermitEvent {
    type Answer = PermitChanges;
    const LOST: PermitChanges = PermitChanges::Lost;

    fn next(events: Vec<Self>, position: WatchPosition) -> PermitChanges {
        PermitChanges::Next { events, position }
    }

    fn name(&self) -> &LockName {
        &self.permit.name
    }

    fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.permit.name.as_str().len() + self.permit.client.len() + self.permit.host.len()
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{FencingToken, LockName, SessionId};

    use super::*;

    fn event(op: u64, name: &str) -> LockEvent {
        let name = LockName::new(name).expect("a name");
        LockEvent { op, name, change: LockChange::Released { session: SessionId(1), token: FencingToken(op) } }
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn ops(changes: Changes) -> (Vec<u64>, WatchPosition) {
        match changes {
            Changes::Next { events, position } => (events.iter().map(|event| event.op).collect(), position),
            other => panic!("no changes: {other:?}"),
        }
    }

    #[test]
    fn l26_a_watcher_gets_every_change_of_its_prefix_once_and_in_order() {
        let mut log = ChangeLog::default();
        log.begin(7);
        let start = log.watch("a/", seconds(0), || 1).expect("it serves");
        assert!(log.append(vec![event(8, "b/1")]).is_empty());
        assert_eq!(log.append(vec![event(9, "a/1"), event(9, "b/1"), event(9, "a/2")]), [1]);
        let (found, position) = ops(log.fetch("a/", start, seconds(1)));
        assert_eq!(found, [9, 9]);
        assert_eq!(log.notifier_if_current("a/", position, seconds(1)), Some(1));
        log.append(vec![event(10, "a/1")]);
        assert_eq!(ops(log.fetch("a/", position, seconds(1))).0, [10]);
    }

    #[test]
    fn l26_a_prefix_that_is_unwatched_and_watched_again_still_collects_changes() {
        let mut log: ChangeLog<u8> = ChangeLog::default();
        log.begin(7);
        let [old, _] = ["a", "b"].map(|prefix| log.watch(prefix, seconds(0), || 1).expect("it serves"));
        for prefix in ["a", "b", "c"] {
            log.unwatch(prefix);
        }
        log.watch("a", seconds(0), || 2);
        assert_eq!(log.take_unwatched(), ["b"]);
        assert_eq!(log.fetch("a", old, seconds(0)), Changes::Lost);
    }

    #[test]
    fn l26_a_watcher_is_told_if_changes_are_missing() {
        let mut log = ChangeLog::default();
        assert_eq!(log.watch("", seconds(0), || 1), None, "it does not serve");
        log.begin(7);
        let start = log.watch("", seconds(0), || 1).expect("it serves");
        let long = "x".repeat(LockName::MAX_BYTES);
        for op in 8..8 + (LOG_MAX_BYTES / LockName::MAX_BYTES) as u64 {
            log.append(vec![event(op, &long)]);
        }
        assert_eq!(log.fetch("", start, seconds(1)), Changes::Lost, "the log has dropped some");
        assert!(log.bytes <= LOG_MAX_BYTES);

        let position = log.watch("", seconds(1), || 2).expect("it serves");
        assert_eq!(log.notifier_if_current("", position, seconds(1)), Some(1), "the watch is the same");
        assert!(log.forget_idle(seconds(61)).is_empty());
        assert_eq!(log.forget_idle(seconds(62)), [""]);
        assert_eq!((log.bytes, log.events.capacity()), (0, 0), "without watches, the memory is free");
        log.watch("", seconds(63), || 3);
        assert_eq!(log.fetch("", position, seconds(63)), Changes::Lost, "it was not watched");

        assert_eq!(log.end(), [3]);
        log.begin(900);
        log.watch("", seconds(64), || 4);
        assert_eq!(log.fetch("", position, seconds(64)), Changes::Lost, "another term");
    }

    #[test]
    fn l26_changes_to_other_prefixes_do_not_invalidate_a_watchers_position() {
        let mut log = ChangeLog::default();
        log.begin(7);
        let [busy, quiet] = ["x", "y"].map(|prefix| log.watch(prefix, seconds(0), || 1).expect("it serves"));
        let long = "x".repeat(LockName::MAX_BYTES);
        let mut late = None;
        for op in 0..(LOG_MAX_BYTES / LockName::MAX_BYTES) as u64 {
            log.append(vec![event(op, &long)]);
            late = late.or_else(|| log.watch("xx", seconds(0), || 2));
        }
        assert_eq!(log.notifier_if_current("y", quiet, seconds(0)), Some(1));
        log.append(vec![event(9, "y")]);
        assert_eq!(log.notifier_if_current("y", quiet, seconds(0)), None);
        assert_eq!(ops(log.fetch("y", quiet, seconds(0))).0, [9]);
        assert_eq!(log.notifier_if_current("x", busy, seconds(0)), None);
        assert_eq!(log.fetch("x", busy, seconds(0)), Changes::Lost);
        assert_eq!(log.fetch("xx", late.expect("it serves"), seconds(0)), Changes::Lost);
    }

    #[test]
    fn l26_the_next_fetch_continues_a_truncated_response() {
        let mut log = ChangeLog::default();
        log.begin(7);
        let [mut position, _] = ["a", "b"].map(|prefix| log.watch(prefix, seconds(0), || 1).expect("it serves"));
        log.append((0..10_000).flat_map(|op| [event(op, "a"), event(op, "b")]).collect());
        let mut answers = Vec::new();
        while log.notifier_if_current("a", position, seconds(0)).is_none() {
            let found;
            (found, position) = ops(log.fetch("a", position, seconds(0)));
            answers.push(found);
        }
        assert!(answers.len() > 1 && answers.concat().into_iter().eq(0..10_000));
    }
}
