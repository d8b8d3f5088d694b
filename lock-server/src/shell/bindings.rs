//! Per-session data that this member keeps until the session ends.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use lock_protocol::SessionId;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rsm::Handle;

use crate::shell::application::LockApplication;

/// Number of bindings that triggers the first search for ended sessions. After that, a search runs whenever the number
/// has doubled since the last one.
const SEARCH_MIN: usize = 1024;
/// Number of sessions looked up in one visit to the replica thread, which takes less than a millisecond.
const SEARCH_STEP: usize = 1000;

/// A map from sessions to values. Clones share the values.
#[derive(Debug)]
pub(crate) struct Bindings<T>(Arc<Mutex<Bound<T>>>);

#[derive(Debug)]
struct Bound<T> {
    values: BTreeMap<SessionId, T>,
    /// Number of bindings at the last search.
    count_at_last_search: usize,
}

impl<T> Default for Bindings<T> {
    fn default() -> Self {
        Bindings(Arc::new(Mutex::new(Bound { values: BTreeMap::new(), count_at_last_search: 0 })))
    }
}

impl<T> Clone for Bindings<T> {
    fn clone(&self) -> Self {
        Bindings(Arc::clone(&self.0))
    }
}

impl<T: Send + 'static> Bindings<T> {
    pub(crate) fn lock(&self) -> MappedMutexGuard<'_, BTreeMap<SessionId, T>> {
        MutexGuard::map(self.0.lock(), |bound| &mut bound.values)
    }

    /// Starts a task that removes the bindings of ended sessions, if one is due. Call it after adding bindings.
    pub(crate) fn prune_if_due(&self, handle: &Handle) {
        if self.is_search_due() {
            drop(tokio::spawn(self.clone().forget_ended(handle.clone())));
        }
    }

    fn is_search_due(&self) -> bool {
        let mut bound = self.0.lock();
        let is_due = bound.values.len() >= SEARCH_MIN.max(2 * bound.count_at_last_search);
        if is_due {
            bound.count_at_last_search = bound.values.len();
        }
        is_due
    }

    /// Makes several visits, so that the replica thread is not held up.
    async fn forget_ended(self, handle: Handle) {
        let mut last = None;
        loop {
            let sessions = self.sessions_after(last);
            last = sessions.last().copied();
            if last.is_none() {
                return;
            }
            let look = move |application: &mut LockApplication| {
                let machine = application.machine();
                sessions.into_iter().filter(|&session| machine.has_ended(session)).collect::<Vec<_>>()
            };
            let Some(ended) = handle.visit(look).await else { return };
            self.forget(&ended);
        }
    }

    fn sessions_after(&self, last: Option<SessionId>) -> Vec<SessionId> {
        let start = last.map_or(Unbounded, Excluded);
        self.lock().range((start, Unbounded)).take(SEARCH_STEP).map(|(&session, _)| session).collect()
    }

    fn forget(&self, ended: &[SessionId]) {
        let mut bound = self.0.lock();
        for session in ended {
            bound.values.remove(session);
        }
        bound.count_at_last_search = bound.values.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bindings_of_ended_sessions_take_memory_in_proportion_to_the_live_ones() {
        let bindings = Bindings::default();
        let live = 3_000;
        let mut searches = 0;
        for id in 1..=100_000 {
            bindings.lock().insert(SessionId(id), ());
            if bindings.is_search_due() {
                searches += 1;
                let mut last = None;
                while let sessions @ [.., end] = &bindings.sessions_after(last)[..] {
                    last = Some(*end);
                    bindings.forget(&sessions.iter().copied().filter(|session| session.0 > live).collect::<Vec<_>>());
                }
            }
            assert!(bindings.lock().len() as u64 <= 2 * live);
        }
        assert!(searches < 40, "{searches} searches");
    }
}
