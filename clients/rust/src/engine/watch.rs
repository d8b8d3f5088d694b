//! A watch that survives the loss of a session.

use std::sync::Arc;

use lock_client::{LockEvent, LockName, SessionId, WatchEvent, WatchedLock, WatchedState};

use super::session::Session;
use super::settings::check_length;
use super::{Error, Sessions};

/// What a watch has to report. It contains no copy of a lock, because copying gets slower with every waiter.
#[derive(Debug)]
pub enum Step {
    /// [`Watching::locks`] replaces the state that was reported before.
    State,
    /// A lock has changed, and is now [`Watching::lock`].
    Change {
        /// The change.
        event: LockEvent,
        /// Where the session concerned was listed before the change. A change never affects another session's entries.
        before: Places,
    },
    /// No primary is responding.
    Silent,
    /// The state is current again.
    Resumed,
}

/// One session's positions in a lock's lists.
#[derive(Debug, Default)]
pub struct Places {
    /// Among the holders.
    pub holders: Vec<usize>,
    /// Among the waiters.
    pub waiters: Vec<usize>,
}

impl Places {
    /// Finds the session in the lock.
    pub fn of(session: SessionId, lock: &WatchedLock) -> Self {
        let holders = lock.holders.iter().enumerate();
        let waiters = lock.waiters.iter().enumerate();
        Places {
            holders: holders.filter(|(_, held)| held.holder.session == session).map(|(at, _)| at).collect(),
            waiters: waiters.filter(|(_, waiter)| waiter.session == session).map(|(at, _)| at).collect(),
        }
    }
}

/// A watch on one lock or on a prefix.
pub struct Watching {
    sessions: Arc<Sessions>,
    name: String,
    is_prefix: bool,
    /// `None` before the first event, and after a session ends.
    current: Option<(Arc<Session>, lock_client::Watch)>,
    state: WatchedState,
    /// Whether `Silent` has been reported without a `Resumed` since.
    is_silent: bool,
    /// Whether a state has been reported. Until then, an outage is an error.
    has_begun: bool,
    /// Whether `Resumed` is the next step.
    has_resumed: bool,
}

impl Watching {
    /// Watches one lock, or all locks whose names begin with `name`.
    ///
    /// # Errors
    /// Fails if the name or prefix is invalid.
    pub fn new(sessions: Arc<Sessions>, name: String, is_prefix: bool) -> Result<Self, Error> {
        if is_prefix {
            check_length("the prefix", &name)?;
        } else {
            LockName::new(&name).map_err(Error::invalid)?;
        }
        let current = None;
        let state = WatchedState::default();
        let is_silent = false;
        let has_begun = false;
        let has_resumed = false;
        Ok(Watching { sessions, name, is_prefix, current, state, is_silent, has_begun, has_resumed })
    }

    /// Waits for the next step. The first one is the full state. Dropping the future does not lose a step.
    ///
    /// # Errors
    /// Fails if no primary reports the first state, the access rules deny the watch, the cluster has lost data, or the
    /// client is closed.
    pub async fn next(&mut self) -> Result<Step, Error> {
        // The first state after an outage produces two steps, and this is the second.
        if self.has_resumed {
            self.has_resumed = false;
            return Ok(Step::Resumed);
        }

        loop {
            let event = self.next_event().await?;
            if let Some(step) = self.on_event(event) {
                return Ok(step);
            }
        }
    }

    /// The locks that have holders or waiters as of the last step, ordered by name.
    pub fn locks(&self) -> impl Iterator<Item = &WatchedLock> {
        self.state.locks.values()
    }

    /// One lock as of the last step, or `None` if it is free.
    pub fn lock(&self, name: &LockName) -> Option<&WatchedLock> {
        self.state.locks.get(name)
    }

    /// Waits for the next event, first starting a watch if none is running. The end of a session is reported as
    /// `Silent`, and so is an outage that prevents the next session from opening.
    async fn next_event(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some((session, watch)) = &mut self.current {
                let event = watch.next().await.map_err(Error::from);
                if !event.as_ref().is_err_and(Error::is_session_ended) {
                    return event;
                }
                // The next call continues in a new session, unless this one ended because the client was closed.
                self.sessions.forget(session);
                self.current = None;
                self.sessions.check_not_closed()?;
                return Ok(WatchEvent::Silent);
            }

            match self.sessions.open().await {
                Ok(session) => self.start(session)?,
                // This error also counts as "unavailable", but waiting will not resolve it (C4).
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

    /// Applies an event. Returns `None` if it tells the application nothing new, such as a repeated `Silent`.
    fn on_event(&mut self, event: WatchEvent) -> Option<Step> {
        match event {
            WatchEvent::State(state) => {
                self.has_begun = true;
                self.has_resumed = std::mem::take(&mut self.is_silent);
                self.state = state;
                Some(Step::State)
            }
            WatchEvent::Change(event) => {
                let before = self.lock(&event.name).map(|lock| Places::of(event.session(), lock)).unwrap_or_default();
                self.state.apply(&event);
                Some(Step::Change { event, before })
            }
            WatchEvent::Silent if !self.is_silent => {
                self.is_silent = true;
                Some(Step::Silent)
            }
            WatchEvent::Resumed if self.is_silent => {
                self.is_silent = false;
                Some(Step::Resumed)
            }
            _ => None,
        }
    }
}
