//! Recent changes to each lock and semaphore.

use std::collections::{BTreeMap, VecDeque};

use lock_client::{Resource, SessionId};
use serde::Serialize;
use serde_json::{Value, json};

/// Maximum number of changes kept per name.
const CHANGES_MAX: usize = 20;
/// Number of recently changed names to keep. We keep at least this many, and at most twice as many.
const NAMES_KEPT: usize = 5000;

/// A session that is a holder or a waiter.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SessionIdentity {
    pub(super) session: SessionId,
    pub(super) client: String,
    pub(super) host: String,
    pub(super) pid: u32,
}

struct Change {
    at_ms: u64,
    what: &'static str,
    who: SessionIdentity,
}

/// Times are in ms since the service started.
#[derive(Default)]
pub(super) struct History {
    /// No change has been missed since this time.
    pub(super) since_ms: u64,
    newer: BTreeMap<Resource, VecDeque<Change>>,
    older: BTreeMap<Resource, VecDeque<Change>>,
}

impl History {
    pub(super) fn add(&mut self, resource: Resource, what: &'static str, who: SessionIdentity, now_ms: u64) {
        let mut changes = self.newer.remove(&resource).or_else(|| self.older.remove(&resource)).unwrap_or_default();
        changes.truncate(CHANGES_MAX - 1);
        changes.push_front(Change { at_ms: now_ms, what, who });
        if self.newer.len() >= NAMES_KEPT {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(resource, changes);
    }

    /// The changes to one name, newest first.
    pub(super) fn of(&self, resource: &Resource, now_ms: u64) -> Value {
        let changes = self.newer.get(resource).or_else(|| self.older.get(resource)).into_iter().flatten();
        let changes =
            changes.map(|it| json!({ "ago_ms": now_ms.saturating_sub(it.at_ms), "change": it.what, "by": it.who }));
        json!({ "changes": changes.collect::<Vec<_>>(), "watched_ms": now_ms.saturating_sub(self.since_ms) })
    }
}
