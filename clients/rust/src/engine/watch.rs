//! A watch that goes on after the loss of a session.

use std::sync::Arc;

use lock_client::{LockChange, LockName, WatchEvent, WatchedLock, WatchedState};

use super::session::Session;
use super::sessions::is_end_of_session;
use super::{Error, Sessions};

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

/// A watch of one lock or of a prefix.
pub struct Watching {
    sessions: Arc<Sessions>,
    name: String,
    is_prefix: bool,
    /// `None` before the first event, and after the end of a session.
    current: Option<(Arc<Session>, lock_client::Watch)>,
    state: WatchedState,
    /// Whether `Silent` was reported, and `Resumed` not yet.
    is_silent: bool,
    /// Whether a state was reported. Before that, an outage is an error.
    has_begun: bool,
    /// Whether `Resumed` is the next update.
    has_resumed: bool,
}

impl Watching {
    /// Watches one lock, or all locks whose names begin with `name`.
    ///
    /// # Errors
    /// The name of the one lock is not valid.
    pub fn new(sessions: Arc<Sessions>, name: String, is_prefix: bool) -> Result<Self, Error> {
        if !is_prefix {
            LockName::new(&name).map_err(Error::invalid)?;
        }
        let (current, state) = (None, WatchedState::default());
        let (is_silent, has_begun, has_resumed) = (false, false, false);
        Ok(Watching { sessions, name, is_prefix, current, state, is_silent, has_begun, has_resumed })
    }

    /// Waits for the next update. The first one is the state. Dropping the future loses no update.
    ///
    /// # Errors
    /// No primary has reported the first state, the access rules do not allow the watch, the cluster has lost data,
    /// or the client is closed.
    pub async fn next(&mut self) -> Result<Update, Error> {
        // The first state after an outage causes two updates, and this is the second one.
        if self.has_resumed {
            self.has_resumed = false;
            return Ok(Update::Resumed);
        }

        loop {
            let event = self.next_event().await?;
            if let Some(update) = self.on_event(event) {
                return Ok(update);
            }
        }
    }

    /// Waits for the next event, and first starts a watch if none runs. The end of a session appears as `Silent`, and
    /// so does an outage that prevents the next session.
    async fn next_event(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some((session, watch)) = &mut self.current {
                let event = watch.next().await.map_err(Error::from);
                if !event.as_ref().is_err_and(is_end_of_session) {
                    return event;
                }
                // The next call continues in a new session, unless a close has ended this one.
                self.sessions.forget(session);
                self.current = None;
                self.sessions.check_not_closed()?;
                return Ok(WatchEvent::Silent);
            }

            match self.sessions.open().await {
                Ok(session) => self.start(session)?,
                // This error also counts as "unavailable", but waiting does not end it (C4).
                Err(error) if error.is_data_lost => return Err(error),
                Err(error) if error.is_unavailable() && self.has_begun => return Ok(WatchEvent::Silent),
                Err(error) => return Err(error),
            }
        }
    }

    fn start(&mut self, session: Arc<Session>) -> Result<(), Error> {
        let client = &session.client;
        let watch = if self.is_prefix { client.watch(&self.name) } else { client.watch_exact(&self.name)? };
        self.current = Some((session, watch));
        Ok(())
    }

    /// Applies an event. Returns `None` if it tells the program nothing new, such as a repeated `Silent`.
    fn on_event(&mut self, event: WatchEvent) -> Option<Update> {
        match event {
            WatchEvent::State(state) => {
                self.has_begun = true;
                self.has_resumed = std::mem::take(&mut self.is_silent);
                self.state = state;
                Some(Update::State(self.state.locks.values().cloned().collect()))
            }
            WatchEvent::Change(event) => {
                self.state.apply(&event);
                let lock = self.state.locks.get(&event.name).cloned();
                Some(Update::Change { change: event.change, lock: lock.unwrap_or(WatchedLock::free(event.name)) })
            }
            WatchEvent::Silent if !self.is_silent => {
                self.is_silent = true;
                Some(Update::Silent)
            }
            WatchEvent::Resumed if self.is_silent => {
                self.is_silent = false;
                Some(Update::Resumed)
            }
            _ => None,
        }
    }
}
