//! A watch that goes on after the loss of a session.

use std::sync::Arc;

use lock_client::{LockChange, LockClient, LockName, WatchEvent, WatchedLock, WatchedState};
use tokio::sync::Mutex;

use crate::engine::sessions::{Sessions, is_end_of_session};
use crate::engine::{Error, ErrorKind, ProcessLocal};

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

struct Watching {
    sessions: Arc<Sessions>,
    name: String,
    is_prefix: bool,
    /// `None` before the first event, and after the end of a session.
    current: Option<(LockClient, lock_client::Watch)>,
    state: WatchedState,
    /// Whether `Silent` was reported, and `Resumed` not yet.
    is_silent: bool,
    /// Whether a state was reported. Before that, an outage is an error.
    has_begun: bool,
    /// Whether `Resumed` is the next update.
    has_resumed: bool,
}

impl Watch {
    pub(crate) fn new(sessions: Arc<Sessions>, name: String, is_prefix: bool) -> Result<Self, Error> {
        if !is_prefix {
            LockName::new(&name).map_err(Error::invalid)?;
        }
        let (current, state) = (None, WatchedState::default());
        let (is_silent, has_begun, has_resumed) = (false, false, false);
        let watching = Watching { sessions, name, is_prefix, current, state, is_silent, has_begun, has_resumed };
        Ok(Watch(ProcessLocal::new(Arc::new(Mutex::new(watching)))))
    }

    /// Waits for the next update. The first one is the state. Dropping the future loses no update.
    pub fn next(&self) -> impl Future<Output = Result<Update, Error>> + use<> {
        let watching = self.0.get().cloned();
        async move {
            let forked = || Error::new(ErrorKind::Closed, "the watch belongs to the process that forked this one");
            watching.ok_or_else(forked)?.lock().await.next().await
        }
    }
}

impl Watching {
    async fn next(&mut self) -> Result<Update, Error> {
        if std::mem::take(&mut self.has_resumed) {
            return Ok(Update::Resumed);
        }
        loop {
            let event = match &mut self.current {
                Some((session, watch)) => match watch.next().await.map_err(Error::from) {
                    Err(error) if is_end_of_session(&error) => {
                        self.sessions.forget(session);
                        self.current = None;
                        self.sessions.check_not_closed()?;
                        WatchEvent::Silent
                    }
                    event => event?,
                },
                None => match self.sessions.open().await {
                    Err(error) if error.kind == ErrorKind::Unavailable && self.has_begun => WatchEvent::Silent,
                    session => {
                        self.start(session?)?;
                        continue;
                    }
                },
            };
            if let Some(update) = self.on_event(event) {
                return Ok(update);
            }
        }
    }

    fn start(&mut self, session: LockClient) -> Result<(), Error> {
        let watch = if self.is_prefix { session.watch(&self.name) } else { session.watch_exact(&self.name)? };
        self.current = Some((session, watch));
        Ok(())
    }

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
                Some(Update::Change { kind: kind(&event.change), lock: lock.unwrap_or(WatchedLock::free(event.name)) })
            }
            WatchEvent::Silent => (!std::mem::replace(&mut self.is_silent, true)).then_some(Update::Silent),
            WatchEvent::Resumed => std::mem::take(&mut self.is_silent).then_some(Update::Resumed),
            _ => None,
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
