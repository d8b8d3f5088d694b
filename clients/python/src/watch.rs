//! Watches, and the state of a lock as tuples, from which `plumeria._watch` makes its classes.

use futures::TryFutureExt;
use lock_binding::v2::Update;
use lock_client::{Mode, Waiter, WatchedHolder, WatchedLock};
use pyo3::prelude::*;

use crate::operation::Operation;

/// Client, host, process id, and whether the mode is shared.
type WaiterRow = (String, String, u32, bool);
/// The same, then token and value.
type HolderRow = (String, String, u32, bool, u64, Option<String>);
type LockRow = (String, Vec<HolderRow>, Vec<WaiterRow>);

#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Watch(pub(crate) lock_binding::v2::Watch);

#[pymethods]
impl Watch {
    /// The result is the kind of the update and its locks.
    fn next(&self) -> Operation {
        Operation::new(self.0.next().map_ok(|update| match update {
            Update::State(locks) => ("state", locks.into_iter().map(lock_row).collect()),
            Update::Change { kind, lock } => (kind, vec![lock_row(lock)]),
            Update::Silent => ("silent", Vec::new()),
            Update::Resumed => ("resumed", Vec::new()),
        }))
    }
}

pub(crate) fn lock_row(lock: WatchedLock) -> LockRow {
    let holder = |WatchedHolder { holder, value }| {
        let value = value.map(|value| value.as_str().to_owned());
        (holder.client, holder.host, holder.pid, holder.mode == Mode::Shared, holder.token.0, value)
    };
    let waiter = |waiter: Waiter| (waiter.client, waiter.host, waiter.pid, waiter.mode == Mode::Shared);
    let (holders, waiters) = (lock.holders.into_iter().map(holder), lock.waiters.into_iter().map(waiter));
    (lock.name.to_string(), holders.collect(), waiters.collect())
}
