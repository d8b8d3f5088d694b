//! Tracks a session's recent releases.
//!
//! **An acquire has no effect after a later release of the same lock.** A release is later if its sequence number is
//! higher. If either request has no number, a release counts as later than the acquires that are waiting when it
//! arrives.

use std::collections::{BTreeMap, VecDeque};

use super::{Item, LOCKS_MAX, Sent, WaitId};

#[derive(Default)]
pub(super) struct Releases {
    latest: BTreeMap<Item, Release>,
    /// The keys of `latest`, oldest first. At most [`LOCKS_MAX`].
    order: VecDeque<Item>,
    /// Highest sequence number among the forgotten releases. For a new acquire, it applies to all locks.
    highest_forgotten_sequence: Option<u64>,
}

/// The releases of one lock.
#[derive(Default)]
struct Release {
    /// Their highest sequence number.
    sequence: Option<u64>,
    /// The latest wait that started before any one of them.
    after_wait: Option<WaitId>,
    /// The latest wait that started before an unnumbered one.
    unnumbered_after_wait: Option<WaitId>,
}

impl Release {
    /// Whether any of these releases is later than an acquire. `wait` is the acquire's id if it is already waiting.
    fn is_later_than(&self, acquire: Sent, wait: Option<WaitId>) -> bool {
        if acquire.is_before(self.sequence) {
            return true;
        }

        // Arrival order only matters if the acquire or the release has no sequence number.
        let Some(wait) = wait else { return false };
        let last_overtaken = if acquire.sequence.is_some() { self.unnumbered_after_wait } else { self.after_wait };
        last_overtaken.is_some_and(|last| wait <= last)
    }
}

impl Releases {
    /// `last_wait` is the session's latest wait.
    pub(super) fn record(&mut self, sent: Sent, item: &Item, last_wait: WaitId) {
        if !self.latest.contains_key(item) {
            self.order.push_back(item.clone());
        }
        let release = self.latest.entry(item.clone()).or_default();
        release.sequence = release.sequence.max(sent.sequence);
        release.after_wait = Some(last_wait);
        if sent.sequence.is_none() {
            release.unnumbered_after_wait = Some(last_wait);
        }
        if self.order.len() > LOCKS_MAX {
            let oldest = self.order.pop_front().and_then(|item| self.latest.remove(&item));
            self.highest_forgotten_sequence =
                self.highest_forgotten_sequence.max(oldest.and_then(|release| release.sequence));
        }
    }

    /// Whether a later release has overtaken an acquire. `wait` is the acquire's id if it is already waiting.
    pub(super) fn have_overtaken(&self, sent: Sent, items: &[Item], wait: Option<WaitId>) -> bool {
        // We don't know which lock a forgotten release was for, so it may have been one of these.
        if wait.is_none() && sent.is_before(self.highest_forgotten_sequence) {
            return true;
        }
        items.iter().filter_map(|item| self.latest.get(item)).any(|release| release.is_later_than(sent, wait))
    }
}
