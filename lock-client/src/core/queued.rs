//! A session's acquires that are waiting in the server's queues, and which of them to resend (L11).

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{Command, LockName, Request, RequestNumber};

/// The locks in a set share one number, but each is resent separately.
type Key = (RequestNumber, LockName);

/// The queued acquires, as far as the client knows.
#[derive(Debug, Default)]
pub(crate) struct QueuedAcquires {
    all: BTreeMap<Key, Command>,
    /// The subset of `all` that has to be resent.
    due: BTreeSet<Key>,
}

impl QueuedAcquires {
    /// Records that the server has queued this acquire for one lock or permit.
    pub(crate) fn insert(&mut self, number: RequestNumber, acquire: Command) {
        self.all.insert((number, acquire.name().clone()), acquire);
    }

    /// Removes an acquire that was granted, rejected or cancelled.
    pub(crate) fn remove(&mut self, number: RequestNumber, name: &LockName) {
        let key = (number, name.clone());
        self.all.remove(&key);
        self.due.remove(&key);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Like [`QueuedAcquires::insert`], but also resends the acquire.
    pub(crate) fn insert_and_resend(&mut self, number: RequestNumber, acquire: Command) {
        self.due.insert((number, acquire.name().clone()));
        self.insert(number, acquire);
    }

    /// Resends the acquires with these numbers.
    pub(crate) fn resend_if(&mut self, is_stale: impl Fn(RequestNumber) -> bool) {
        self.due.extend(self.all.keys().filter(|(number, _)| is_stale(*number)).cloned());
    }

    /// Takes the oldest acquire that has to be resent.
    pub(crate) fn next_due(&mut self) -> Option<Request> {
        let key = self.due.pop_first()?;
        Some(Request { number: key.0, command: self.all.get(&key)?.clone() })
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::Mode;

    use super::*;

    fn acquire(name: &str) -> Command {
        Command::Acquire { name: LockName::new(name).expect("a name"), mode: Mode::Shared }
    }

    fn due(queued: &mut QueuedAcquires) -> Vec<u64> {
        std::iter::from_fn(|| queued.next_due()).map(|request| request.number.0).collect()
    }

    #[test]
    fn each_lock_of_a_set_is_resent_until_its_wait_ends() {
        let mut queued = QueuedAcquires::default();
        for name in ["a", "b", "c"] {
            queued.insert(RequestNumber(1), acquire(name));
        }
        queued.resend_if(|_| true);
        queued.remove(RequestNumber(1), acquire("b").name());
        assert_eq!(due(&mut queued), [1, 1]);
    }
}
