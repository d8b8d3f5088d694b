//! Watches, and a lock's state as tuples, which `plumeria._watch` turns into its own classes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::RemoteHandle;
use futures::lock::Mutex;
use lock_client::{Mode, PermitEntry, SemaphoreEntry, Waiter, WatchedHolder, WatchedLock};
use plumeria::binding::{self, Edit, Error, ProcessLocal, Update};
use pyo3::prelude::*;

use crate::errors::Class;
use crate::executor::Executor;
use crate::operation::Operation;

/// Client, host, process id, and whether the mode is shared.
type WaiterRow = (String, String, u32, bool);
/// The same fields, followed by token and value.
type HolderRow = (String, String, u32, bool, u64, Option<String>);
type LockRow = (String, Vec<HolderRow>, Vec<WaiterRow>);
/// Client, host, process id, weight, token and slot.
type PermitRow = (String, String, u32, u32, u64, Option<u32>);
/// See [`Edit`].
type EditRow<Row> = (Vec<usize>, Vec<(usize, Row)>);
type ChangeRow = (String, EditRow<HolderRow>, EditRow<WaiterRow>);

#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Watch(ProcessLocal<Arc<Updates>>);

impl Watch {
    pub(crate) fn new(watch: binding::Watch) -> io::Result<Self> {
        let updates =
            Updates { watch, request: Mutex::default(), next_number: AtomicU64::new(0), executor: Executor::shared()? };
        Ok(Watch(ProcessLocal::new(Arc::new(updates))))
    }
}

#[pymethods]
impl Watch {
    /// Resolves to the update's number and kind, plus the locks for a state update and the edits for a change.
    fn next(&self) -> PyResult<Operation> {
        let forked =
            || Class::Closed.new_err("the watch belongs to the parent process; create a new watch after the fork");
        let updates = Arc::clone(self.0.get().ok_or_else(forked)?);
        Ok(Operation::new(async move {
            let (number, update) = updates.next().await?;
            let (kind, locks, change): (_, Vec<LockRow>, Option<ChangeRow>) = match update {
                Update::State(locks) => ("state", locks.into_iter().map(lock_row).collect(), None),
                Update::Change { kind, name, holders, waiters } => {
                    let change = (name.to_string(), edit_row(holders, holder_row), edit_row(waiters, waiter_row));
                    (kind, Vec::new(), Some(change))
                }
                Update::Silent => ("silent", Vec::new(), None),
                Update::Resumed => ("resumed", Vec::new(), None),
            };
            Ok((number, kind, locks, change))
        }))
    }
}

struct Updates {
    watch: binding::Watch,
    /// The request for the next update. It outlives a cancelled wait, because otherwise waits shorter than a round trip
    /// would never get an answer.
    request: Mutex<Option<RemoteHandle<Result<Update, Error>>>>,
    next_number: AtomicU64,
    /// A request that nobody polled would tie up one of the connection's few slots, which the other watches need.
    executor: Arc<Executor>,
}

impl Updates {
    async fn next(&self) -> Result<(u64, Update), Error> {
        let mut request = self.request.lock().await;
        let update = request.get_or_insert_with(|| self.executor.spawn(self.watch.next())).await;
        *request = None;
        update.map(|update| (self.next_number.fetch_add(1, Ordering::Relaxed), update))
    }
}

pub(crate) fn lock_row(lock: WatchedLock) -> LockRow {
    let holders = lock.holders.into_iter().map(holder_row);
    let waiters = lock.waiters.into_iter().map(waiter_row);
    (lock.name.to_string(), holders.collect(), waiters.collect())
}

pub(crate) fn semaphore_row(semaphore: SemaphoreEntry) -> (String, Vec<PermitRow>, Vec<PermitRow>) {
    let rows = |permits: Vec<PermitEntry>| permits.into_iter().map(permit_row).collect();
    (semaphore.name.to_string(), rows(semaphore.holders), rows(semaphore.waiters))
}

fn permit_row(permit: PermitEntry) -> PermitRow {
    (permit.client, permit.host, permit.pid, permit.size.weight(), permit.token.0, permit.slot)
}

fn edit_row<T, Row>(edit: Edit<T>, row: fn(T) -> Row) -> EditRow<Row> {
    (edit.remove, edit.insert.into_iter().map(|(at, entry)| (at, row(entry))).collect())
}

fn holder_row(WatchedHolder { holder, value }: WatchedHolder) -> HolderRow {
    let value = value.map(|value| value.as_str().to_owned());
    (holder.client, holder.host, holder.pid, holder.mode == Mode::Shared, holder.token.0, value)
}

fn waiter_row(waiter: Waiter) -> WaiterRow {
    (waiter.client, waiter.host, waiter.pid, waiter.mode == Mode::Shared)
}
