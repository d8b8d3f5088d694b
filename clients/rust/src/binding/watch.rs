//! A watch whose futures own their data, and which labels each change with its kind.

use std::sync::Arc;

use crate::engine::{Places, Step, Watching};
use lock_client::{LockChange, LockEvent, LockName, Waiter, WatchedHolder, WatchedLock};
use tokio::sync::Mutex;

use super::{Error, ErrorKind, ProcessLocal};

/// What a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// All watched locks that have holders or waiters. They replace what was reported before.
    State(Vec<WatchedLock>),
    /// One lock has changed. Only the difference is passed, because converting a long queue would be slow.
    Change {
        /// `granted`, `downgraded`, `published`, `released`, `lost`, `waiting` or `left`.
        kind: &'static str,
        /// The lock.
        name: LockName,
        /// The change to its holders.
        holders: Edit<WatchedHolder>,
        /// The change to its waiters.
        waiters: Edit<Waiter>,
    },
    /// No primary is responding, so the reported state may be out of date.
    Silent,
    /// The reported state is current again.
    Resumed,
}

/// The edits that update one of a lock's lists. Apply the removals first and then the insertions, each in the given
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit<T> {
    /// Positions to remove.
    pub remove: Vec<usize>,
    /// Entries to insert, with their positions.
    pub insert: Vec<(usize, T)>,
}

impl<T: Clone> Edit<T> {
    fn new(mut before: Vec<usize>, after: Vec<usize>, list: &[T]) -> Self {
        // A removal shifts the entries after it.
        before.reverse();
        Edit { remove: before, insert: after.into_iter().map(|at| (at, list[at].clone())).collect() }
    }
}

/// A watch on one lock or on a prefix.
pub struct Watch(ProcessLocal<Arc<Mutex<Watching>>>);

impl Watch {
    pub(super) fn new(watching: Watching) -> Self {
        Watch(ProcessLocal::new(Arc::new(Mutex::new(watching))))
    }

    /// Waits for the next update. The first one is the full state. Dropping the future does not lose an update.
    pub fn next(&self) -> impl Future<Output = Result<Update, Error>> + use<> {
        let watching = self.0.get().cloned();
        async move {
            let forked = || {
                Error::new(
                    ErrorKind::Closed,
                    "the watch belongs to the parent process; create a new watch after the fork",
                )
            };
            let watching = watching.ok_or_else(forked)?;
            let mut watching = watching.lock().await;
            Ok(match watching.next().await? {
                Step::State => Update::State(watching.locks().cloned().collect()),
                Step::Change { event, before } => change(&watching, event, before),
                Step::Silent => Update::Silent,
                Step::Resumed => Update::Resumed,
            })
        }
    }
}

fn change(watching: &Watching, event: LockEvent, before: Places) -> Update {
    let free = WatchedLock::free(event.name.clone());
    let lock = watching.lock(&event.name).unwrap_or(&free);
    let after = Places::of(event.session(), lock);
    let holders = Edit::new(before.holders, after.holders, &lock.holders);
    let waiters = Edit::new(before.waiters, after.waiters, &lock.waiters);
    Update::Change { kind: kind(&event.change), name: event.name, holders, waiters }
}

fn kind(change: &LockChange) -> &'static str {
    match change {
        LockChange::Granted(_) => "granted",
        LockChange::Downgraded { .. } => "downgraded",
        LockChange::Published { .. } => "published",
        LockChange::Released { .. } => "released",
        LockChange::Lost { .. } => "lost",
        LockChange::Waiting(_) => "waiting",
        LockChange::Left { .. } => "left",
    }
}
