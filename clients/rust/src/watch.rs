//! Watching one lock, or all locks with a prefix.

use std::fmt;
use std::sync::Arc;

use lock_client::{LockChange, WatchedLock};

use crate::engine::{ProcessLocal, Sessions, Step, Watching};
use crate::{Error, ErrorKind};

/// An update from a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// All watched locks that have holders or waiters. This replaces any previously reported state.
    State(Vec<WatchedLock>),
    /// One lock has changed.
    Change {
        /// What has changed.
        change: LockChange,
        /// The lock after the change.
        lock: WatchedLock,
    },
    /// No primary is responding, so the reported state may be out of date.
    Silent,
    /// The reported state is current again.
    Resumed,
}

/// A stream of lock changes. It survives failovers and lost sessions, and stops when dropped.
pub struct Watch {
    watching: ProcessLocal<Watching>,
    is_prefix: bool,
    /// The last result of [`Watch::next_value`].
    last_value: Option<Option<String>>,
}

impl Watch {
    pub(crate) fn new(sessions: &Arc<Sessions>, name: String, is_prefix: bool) -> Result<Self, Error> {
        let watching = ProcessLocal::new(Watching::new(Arc::clone(sessions), name, is_prefix)?);
        Ok(Watch { watching, is_prefix, last_value: None })
    }

    /// Waits for the next update, starting with the current state. Dropping the future never loses an update.
    ///
    /// Each update has a copy of the lock's queue. If you only need the leader, [`Watch::next_value`] is cheaper.
    ///
    /// # Errors
    /// Fails if no primary reports the initial state, the access rules deny the watch, or the client is closed.
    pub async fn next(&mut self) -> Result<Update, Error> {
        let watching = self.watching()?;
        Ok(match watching.next().await? {
            Step::State => Update::State(watching.locks().cloned().collect()),
            Step::Change { event, .. } => {
                let lock = watching.lock(&event.name).cloned().unwrap_or(WatchedLock::free(event.name));
                Update::Change { change: event.change, lock }
            }
            Step::Silent => Update::Silent,
            Step::Resumed => Update::Resumed,
        })
    }

    fn watching(&mut self) -> Result<&mut Watching, Error> {
        let forked = || {
            Error::new(ErrorKind::Closed, "the watch belongs to the parent process; create a new watch after the fork")
        };
        self.watching.get_mut().ok_or_else(forked)
    }

    /// Returns the value published by the lock's first holder. Later calls wait until it changes. The result is `None`
    /// if the lock is free, its holder has published nothing, or no primary responds.
    ///
    /// # Errors
    /// See [`Watch::next`]. Also fails for a prefix watch, which has no single value.
    pub async fn next_value(&mut self) -> Result<Option<String>, Error> {
        if self.is_prefix {
            return Err(Error::invalid("a prefix watch has no single value; call next() instead"));
        }
        loop {
            let watching = self.watching()?;
            let value = match watching.next().await? {
                Step::Silent => None,
                _ => watching.locks().next().and_then(value_of),
            };
            if self.last_value.as_ref() != Some(&value) {
                return Ok(self.last_value.insert(value).clone());
            }
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

pub(crate) fn value_of(lock: &WatchedLock) -> Option<String> {
    Some(lock.holders.first()?.value.as_ref()?.as_str().to_owned())
}
