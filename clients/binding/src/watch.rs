//! A watch whose futures own their data, and whose changes have names.

use std::sync::Arc;

use lock_client::{LockChange, WatchedLock};
use plumeria::engine::{self, Watching};
use tokio::sync::Mutex;

use crate::{Error, ErrorKind, ProcessLocal};

/// What a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// All watched locks that have holders or waiters. They replace what was reported before.
    State(Vec<WatchedLock>),
    /// One lock has changed.
    Change {
        /// `granted`, `downgraded`, `published`, `released`, `lost`, `waiting` or `left`.
        kind: &'static str,
        /// The lock after the change.
        lock: WatchedLock,
    },
    /// No primary answers, so the reported state may be out of date.
    Silent,
    /// The reported state is current again.
    Resumed,
}

/// A watch of one lock or of a prefix.
pub struct Watch(ProcessLocal<Arc<Mutex<Watching>>>);

impl Watch {
    pub(crate) fn new(watching: Watching) -> Self {
        Watch(ProcessLocal::new(Arc::new(Mutex::new(watching))))
    }

    /// Waits for the next update. The first one is the state. Dropping the future loses no update.
    pub fn next(&self) -> impl Future<Output = Result<Update, Error>> + use<> {
        let watching = self.0.get().cloned();
        async move {
            let forked = || Error::new(ErrorKind::Closed, "the watch belongs to the process that forked this one");
            Ok(match watching.ok_or_else(forked)?.lock().await.next().await? {
                engine::Update::State(locks) => Update::State(locks),
                engine::Update::Change { change, lock } => Update::Change { kind: kind(&change), lock },
                engine::Update::Silent => Update::Silent,
                engine::Update::Resumed => Update::Resumed,
            })
        }
    }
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
