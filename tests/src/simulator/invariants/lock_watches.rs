//! A watcher receives every change after the state that it read, once and in order (L26).
//!
//! The changes come from the reference machine, which executes each committed op once. A second check compares them
//! with the state: applying them to the state before an op must yield the state after it.

use std::collections::BTreeMap;

use lock_client::{LockEvent, WatchEvent, WatchedState};
use lock_protocol::{LockName, WatchedLock};
use lock_server::machine::Machine;

use super::{Check, Invariants, Violation};

const RULE: &str = "a watcher gets every change once and in order";

/// The changes that watchers must receive, and each watcher's progress.
#[derive(Debug, Default)]
pub(crate) struct WatchModel {
    /// All changes in the run.
    events: Vec<LockEvent>,
    /// The state after them.
    state: WatchedState,
    /// The index of each watcher's next change. `None` until it has read its first state.
    next: BTreeMap<usize, usize>,
}

impl Invariants {
    /// Records the changes made by a committed op, which `machine` has executed.
    pub(super) fn note_changes(&mut self, machine: &Machine, op: u64, changes: Vec<LockEvent>) -> Check {
        let truth = &mut self.locks.watches;
        for event in changes {
            if event.op != op {
                return Err(Violation::new(RULE, format!("op {op} reports {event:?}")));
            }
            truth.state.apply(&event);
            truth.events.push(event);
        }
        let (mut locks, _) = machine.watched_page("", None, u32::MAX);
        for lock in &mut locks {
            without_times(lock);
        }
        if locks.iter().eq(truth.state.locks.values()) {
            return Ok(());
        }
        let detail = format!("after op {op} the locks are {locks:?}, by the changes {:?}", truth.state.locks);
        Err(Violation::new(RULE, detail))
    }

    /// Whether a watcher has received every change so far.
    pub(crate) fn watcher_knows_all(&self, watcher: usize) -> bool {
        let truth = &self.locks.watches;
        truth.next.get(&watcher) == Some(&truth.events.len())
    }

    /// Checks an event that a watcher reports to its application.
    pub(crate) fn check_watch_event(&mut self, watcher: usize, event: &WatchEvent) -> Check {
        let truth = &mut self.locks.watches;
        match event {
            WatchEvent::State(state) => {
                self.counters.hit("states read by watchers");
                let next = truth.events.partition_point(|event| event.op <= state.op);
                let mut expected = WatchedState::default();
                for event in &truth.events[..next] {
                    expected.apply(event);
                }
                let mut locks: BTreeMap<LockName, WatchedLock> = state.locks.clone();
                for lock in locks.values_mut() {
                    without_times(lock);
                }
                truth.next.insert(watcher, next);
                if locks != expected.locks {
                    let detail =
                        format!("watcher {watcher} reads {locks:?} at op {}, not {:?}", state.op, expected.locks);
                    return Err(Violation::new(RULE, detail));
                }
            }
            WatchEvent::Change(event) => {
                self.counters.hit("changes told to watchers");
                let next = truth.next.get_mut(&watcher);
                let expected = next.as_ref().and_then(|next| truth.events.get(**next));
                if expected != Some(event) {
                    let detail = format!("watcher {watcher} is told {event:?}, not {expected:?}");
                    return Err(Violation::new(RULE, detail));
                }
                if let Some(next) = next {
                    *next += 1;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Removes the durations, because they depend on the time at which the state is read.
fn without_times(lock: &mut WatchedLock) {
    for held in &mut lock.holders {
        held.holder.since_ms = 0;
    }
    for waiter in &mut lock.waiters {
        waiter.since_ms = 0;
    }
}
