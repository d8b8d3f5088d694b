//! Watches, and the state of a lock as tuples, from which `plumeria._watch` makes its classes.

use std::io;
use std::sync::Arc;

use futures::future::RemoteHandle;
use futures::lock::Mutex;
use lock_binding::{self as binding, Error, ProcessLocal, Update};
use lock_client::{Mode, Waiter, WatchedHolder, WatchedLock};
use pyo3::prelude::*;

use crate::errors::Class;
use crate::executor::Executor;
use crate::operation::Operation;

/// Client, host, process id, and whether the mode is shared.
type WaiterRow = (String, String, u32, bool);
/// The same, then token and value.
type HolderRow = (String, String, u32, bool, u64, Option<String>);
type LockRow = (String, Vec<HolderRow>, Vec<WaiterRow>);

#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Watch(ProcessLocal<Arc<Updates>>);

impl Watch {
    pub(crate) fn new(watch: binding::Watch) -> io::Result<Self> {
        let updates = Updates { watch, request: Mutex::default(), executor: Executor::shared()? };
        Ok(Watch(ProcessLocal::new(Arc::new(updates))))
    }
}

#[pymethods]
impl Watch {
    /// The result is the kind of the update and its locks.
    fn next(&self) -> PyResult<Operation> {
        let forked = || Class::Closed.new_err("the watch belongs to the process that forked this one");
        let updates = Arc::clone(self.0.get().ok_or_else(forked)?);
        Ok(Operation::new(async move {
            Ok(match updates.next().await? {
                Update::State(locks) => ("state", locks.into_iter().map(lock_row).collect()),
                Update::Change { kind, lock } => (kind, vec![lock_row(lock)]),
                Update::Silent => ("silent", Vec::new()),
                Update::Resumed => ("resumed", Vec::new()),
            })
        }))
    }
}

struct Updates {
    watch: binding::Watch,
    /// The request for the next update. It outlives a cancelled wait, or waits that are shorter than a round trip
    /// would never get an answer.
    request: Mutex<Option<RemoteHandle<Result<Update, Error>>>>,
    /// A request that nobody polled would keep one of the connection's few slots from the other watches.
    executor: Arc<Executor>,
}

impl Updates {
    async fn next(&self) -> Result<Update, Error> {
        let mut request = self.request.lock().await;
        let update = request.get_or_insert_with(|| self.executor.spawn(self.watch.next())).await;
        *request = None;
        update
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
