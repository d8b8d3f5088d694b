//! Following one lock, or all locks with a prefix.

use std::fmt;
use std::sync::Arc;

use lock_client::WatchedLock;

use crate::engine::{ProcessLocal, Sessions, Watching};
use crate::{Error, ErrorKind, Update};

/// A stream of lock changes. It survives failovers and lost sessions, and stops when dropped.
pub struct Watch {
    watching: ProcessLocal<Watching>,
    is_prefix: bool,
    /// The value in the last update with a lock.
    value: Option<String>,
    /// The last result of [`Watch::next_value`].
    reported: Option<Option<String>>,
}

impl Watch {
    pub(crate) fn new(sessions: &Arc<Sessions>, name: String, is_prefix: bool) -> Result<Self, Error> {
        let watching = ProcessLocal::new(Watching::new(Arc::clone(sessions), name, is_prefix)?);
        Ok(Watch { watching, is_prefix, value: None, reported: None })
    }

    /// Waits for the next update, starting with the current state. Dropping the future never loses an update.
    ///
    /// # Errors
    /// No primary reported the initial state, the access rules deny the watch, or the client is closed.
    pub async fn next(&mut self) -> Result<Update, Error> {
        let forked = || Error::new(ErrorKind::Closed, "the watch belongs to the process that forked this one");
        let update = self.watching.get_mut().ok_or_else(forked)?.next().await?;
        match &update {
            Update::State(locks) => self.value = locks.first().and_then(value_of),
            Update::Change { lock, .. } => self.value = value_of(lock),
            Update::Silent | Update::Resumed => {}
        }
        Ok(update)
    }

    /// Returns the value published by the lock's first holder. Later calls wait until it changes. The result is `None`
    /// if the lock is free, its holder has published nothing, or no primary responds.
    ///
    /// # Errors
    /// See [`Watch::next`]. Also fails for a prefix watch, which has no single value.
    pub async fn next_value(&mut self) -> Result<Option<String>, Error> {
        if self.is_prefix {
            return Err(Error::invalid("a watch of a prefix has no single value; call next()"));
        }
        loop {
            let is_silent = self.next().await? == Update::Silent;
            let value = self.value.clone().filter(|_| !is_silent);
            if self.reported.as_ref() != Some(&value) {
                return Ok(self.reported.insert(value).clone());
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
