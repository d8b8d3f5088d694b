//! The latest changes of watched locks, for the clients that watch them (L26).
//!
//! One log serves all watchers. Each of them fetches what follows its position. So a slow watcher
//! needs no additional memory and does not delay others. If the log does not have all changes since
//! a position, the watcher is told so and reads the state again. This happens in these cases:
//!
//! - The position is from another primary, or from an earlier term of this one.
//! - The log has dropped changes, because it has more than [`LOG_MAX_BYTES`].
//! - The prefix was forgotten, because its last watch has ended or no client has fetched its changes
//!   for [`IDLE_MAX`]. A new watch of the same prefix has another number, because the log lacks the
//!   changes in between.
//!
//! Why no change is missed: the watch of a prefix begins in the step in which the client's first
//! page is read, so the log has every later change. Each answer begins where the previous one
//! ended.

use std::collections::VecDeque;
use std::time::Duration;

use lock_protocol::{Changes, LockChange, LockEvent, LockName, PermitChanges, PermitEvent, WatchPosition};

use crate::core::prefixes::Prefixes;
use crate::mutant::{self, Mutant};

/// Most bytes of changes in the log. If there are more, the oldest changes are dropped.
const LOG_MAX_BYTES: usize = 64 << 20;
/// A prefix is forgotten if no client has fetched its changes for this time. Longer than
/// [`lock_protocol::WATCH_WAIT_MAX_MS`].
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Most prefixes that are watched at a time.
pub const PREFIXES_MAX: usize = 40_000;
/// Most changes that one step of a fetch looks at. The replica thread may have to wait for such a
/// step.
const SCAN_MAX: usize = 4096;
/// An answer ends with the change that reaches this size.
const ANSWER_BYTES: usize = 128 << 10;

/// The log of changes. `N` is a notifier for the watchers of a prefix. Locks and semaphores each
/// have a log, with changes of the type `E`.
#[derive(Debug)]
pub struct ChangeLog<N, E = LockEvent> {
    /// Number of the next watch. `None` while this member does not serve.
    next_watch: Option<u64>,
    /// Number of the first change in the log. The first change after this member begins to serve
    /// has number 0.
    first: u64,
    events: VecDeque<E>,
    bytes: usize,
    prefixes: Prefixes<Watch<N>>,
    /// See [`ChangeLog::take_ended`].
    ended: Vec<String>,
}

/// A watched prefix.
#[derive(Debug)]
struct Watch<N> {
    number: u64,
    /// The log has all changes of the prefix from this number on.
    from: u64,
    /// When a client last fetched the changes.
    fetched: Duration,
    notifier: N,
}

/// The result of one step of a fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched<N, A = Changes> {
    /// The fetch can be answered now.
    Answer(A),
    /// No change of the prefix up to this position. The log has more changes to look at.
    More(WatchPosition),
    /// No further change of the prefix in the log. The notifier tells when to look again from this
    /// position.
    Nothing(WatchPosition, N),
}

impl<N, E> Default for ChangeLog<N, E> {
    fn default() -> Self {
        ChangeLog {
            next_watch: None,
            first: 0,
            events: VecDeque::new(),
            bytes: 0,
            prefixes: Prefixes::default(),
            ended: Vec::new(),
        }
    }
}

impl<N: Clone, E: Logged> ChangeLog<N, E> {
    /// This member begins to serve. Its watches are numbered from `first_watch`. No other term of
    /// any member may use these numbers, so the caller chooses a random one.
    pub fn begin(&mut self, first_watch: u64) {
        *self = ChangeLog { next_watch: Some(first_watch), ..ChangeLog::default() };
    }

    /// This member stops serving. Returns the notifiers of all watchers.
    pub fn end(&mut self) -> Vec<N> {
        let ended = std::mem::take(self);
        ended.prefixes.iter().map(|(_, watch)| watch.notifier.clone()).collect()
    }

    fn next(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    /// Begins the watch of a prefix, or joins an existing one. Returns the position of the next
    /// change. `None` if too many prefixes are watched, or if this member does not serve.
    pub fn watch(&mut self, prefix: &str, now: Duration, notifier: impl FnOnce() -> N) -> Option<WatchPosition> {
        let next = self.next();
        let number = self.next_watch?;
        if let Some(watch) = self.prefixes.get_mut(prefix) {
            watch.fetched = now;
            return Some(WatchPosition { watch: watch.number, next });
        }
        if self.prefixes.len() >= PREFIXES_MAX {
            return None;
        }
        self.next_watch = Some(number.wrapping_add(1));
        self.prefixes.insert(prefix, Watch { number, from: next, fetched: now, notifier: notifier() });
        Some(WatchPosition { watch: number, next })
    }

    /// Deletes the prefixes without a recent fetch, and returns them.
    pub fn forget_idle(&mut self, now: Duration) -> Vec<String> {
        let idle = self.prefixes.iter().filter(|(_, watch)| now.saturating_sub(watch.fetched) > IDLE_MAX);
        let idle: Vec<String> = idle.map(|(prefix, _)| prefix.to_owned()).collect();
        idle.iter().for_each(|prefix| self.forget(prefix));
        idle
    }

    pub(crate) fn is_watched(&mut self, prefix: &str) -> bool {
        self.prefixes.get_mut(prefix).is_some()
    }

    /// Deletes a prefix whose last watch has ended (C7).
    pub(crate) fn unwatch(&mut self, prefix: &str) {
        if self.is_watched(prefix) {
            self.forget(prefix);
            self.ended.push(prefix.to_owned());
        }
    }

    /// Takes the prefixes that [`ChangeLog::unwatch`] has deleted, and that are not watched again.
    pub(crate) fn take_ended(&mut self) -> Vec<String> {
        std::mem::take(&mut self.ended).into_iter().filter(|prefix| !self.is_watched(prefix)).collect()
    }

    fn forget(&mut self, prefix: &str) {
        self.prefixes.remove(prefix);
        if self.prefixes.len() == 0 {
            self.first = self.next();
            self.events = VecDeque::new();
            self.bytes = 0;
        }
    }

    /// Appends changes. Returns the notifiers of their watchers.
    pub fn append(&mut self, events: Vec<E>) -> Vec<N> {
        let mut told = std::collections::BTreeMap::new();
        for event in events {
            for (prefix, watch) in self.prefixes.matching(event.name().as_str()) {
                if !told.contains_key(prefix) {
                    told.insert(prefix.to_owned(), watch.notifier.clone());
                }
            }
            self.bytes += event.size_bytes();
            self.events.push_back(event);
        }
        while self.bytes > LOG_MAX_BYTES
            && let Some(dropped) = self.events.pop_front()
        {
            self.bytes -= dropped.size_bytes();
            self.first += 1;
        }
        told.into_values().collect()
    }

    /// Looks for changes of a prefix from a position on. Answers [`Logged::LOST`] if the log may lack some of them.
    pub fn fetch(&mut self, prefix: &str, position: WatchPosition, now: Duration) -> Fetched<N, E::Answer> {
        let (first, next) = (self.first, self.next());
        let ignores_loss = mutant::is(Mutant::WatchSkipsLost);

        // A prefix gets a new watch number in each term, and after it was forgotten. The log may lack the changes since
        // a position with another number.
        let Some(watch) = self.prefixes.get_mut(prefix) else { return Fetched::Answer(E::LOST) };
        if watch.number != position.watch && !ignores_loss {
            return Fetched::Answer(E::LOST);
        }
        watch.fetched = now;

        let stored = first.max(watch.from)..=next;
        let start = if stored.contains(&position.next) {
            position.next
        } else if ignores_loss {
            *stored.start()
        } else {
            return Fetched::Answer(E::LOST);
        };

        let (number, notifier) = (watch.number, watch.notifier.clone());
        let (changes, end) = self.scan(prefix, start);
        let mut position = WatchPosition { watch: number, next: end };
        if changes.is_empty() {
            // If the scan has stopped at its limit, the caller fetches again. Otherwise it waits for a change.
            return if end < next { Fetched::More(position) } else { Fetched::Nothing(position, notifier) };
        }
        if mutant::is(Mutant::WatchRepeats) {
            position.next -= 1;
        }
        Fetched::Answer(E::next(changes, position))
    }

    /// Collects the changes of a prefix from the number `start` on, within [`SCAN_MAX`] and [`ANSWER_BYTES`]. Also
    /// returns the number of the first change that it has not looked at.
    fn scan(&self, prefix: &str, start: u64) -> (Vec<E>, u64) {
        let mut changes = Vec::new();
        let (mut end, mut bytes) = (start, 0);
        let skipped = usize::try_from(start - self.first).unwrap_or(usize::MAX);
        for event in self.events.iter().skip(skipped).take(SCAN_MAX) {
            end += 1;
            if event.name().as_str().starts_with(prefix) {
                bytes += event.size_bytes();
                changes.push(event.clone());
                if bytes >= ANSWER_BYTES {
                    break;
                }
            }
        }
        (changes, end)
    }
}

/// A change that a [`ChangeLog`] keeps.
pub trait Logged: Clone {
    /// The answer to a fetch.
    type Answer: PartialEq;
    /// The answer if changes are missing.
    const LOST: Self::Answer;
    /// The answer with these changes.
    fn next(events: Vec<Self>, position: WatchPosition) -> Self::Answer;
    /// Name of the lock or semaphore.
    fn name(&self) -> &LockName;
    /// Approximate memory of the change.
    fn size_bytes(&self) -> usize;
}

impl Logged for LockEvent {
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

impl Logged for PermitEvent {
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

    fn ops(fetched: Fetched<u8>) -> (Vec<u64>, WatchPosition) {
        match fetched {
            Fetched::Answer(Changes::Next { events, position }) => {
                (events.iter().map(|event| event.op).collect(), position)
            }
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
        assert_eq!(log.fetch("a/", position, seconds(1)), Fetched::Nothing(position, 1));
        log.append(vec![event(10, "a/1")]);
        assert_eq!(ops(log.fetch("a/", position, seconds(1))).0, [10]);
    }

    #[test]
    fn l26_the_changes_of_a_prefix_that_ends_and_is_watched_again_are_still_collected() {
        let mut log: ChangeLog<u8> = ChangeLog::default();
        log.begin(7);
        let [old, _] = ["a", "b"].map(|prefix| log.watch(prefix, seconds(0), || 1).expect("it serves"));
        ["a", "b", "c"].iter().for_each(|prefix| log.unwatch(prefix));
        log.watch("a", seconds(0), || 2);
        assert_eq!(log.take_ended(), ["b"]);
        assert_eq!(log.fetch("a", old, seconds(0)), Fetched::Answer(Changes::Lost));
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
        assert_eq!(log.fetch("", start, seconds(1)), Fetched::Answer(Changes::Lost), "the log has dropped some");
        assert!(log.bytes <= LOG_MAX_BYTES);

        let position = log.watch("", seconds(1), || 2).expect("it serves");
        assert_eq!(log.fetch("", position, seconds(1)), Fetched::Nothing(position, 1), "the watch is the same");
        assert!(log.forget_idle(seconds(61)).is_empty());
        assert_eq!(log.forget_idle(seconds(62)), [""]);
        assert_eq!((log.bytes, log.events.capacity()), (0, 0), "without watches, the memory is free");
        log.watch("", seconds(63), || 3);
        assert_eq!(log.fetch("", position, seconds(63)), Fetched::Answer(Changes::Lost), "it was not watched");

        assert_eq!(log.end(), [3]);
        log.begin(900);
        log.watch("", seconds(64), || 4);
        assert_eq!(log.fetch("", position, seconds(64)), Fetched::Answer(Changes::Lost), "another term");
    }

    #[test]
    fn a_fetch_looks_at_a_limited_number_of_changes_in_one_step() {
        let mut log = ChangeLog::default();
        log.begin(7);
        let start = log.watch("b", seconds(0), || 1).expect("it serves");
        log.append((0..SCAN_MAX as u64).map(|op| event(8 + op, "a")).collect());
        log.append(vec![event(9999, "b")]);
        let Fetched::More(position) = log.fetch("b", start, seconds(0)) else { panic!("it looks at all changes") };
        assert_eq!(ops(log.fetch("b", position, seconds(0))).0, [9999]);
    }
}
