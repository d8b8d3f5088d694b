//! The state of a session, for health checks and logs (C9).

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use lock_protocol::SessionId;

use crate::core::session_events::Stage;
use crate::core::shared_session::Ending;
use crate::shell::shared::Shared;

/// The state of a session; see [`crate::LockClient::state`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionState {
    /// The lease is in force, and the client has a connection to the primary.
    Connected,
    /// The client searches for the primary. Its guards stay valid until the lease ends.
    Disconnected,
    /// The lease has run out, and all guards are invalid. The session resumes if it is renewed.
    Suspended,
    /// The cluster has ended the session or was replaced. Or the process has inherited the client
    /// through `fork()`.
    Lost,
    /// The program has closed or abandoned the session.
    Closed,
}

impl fmt::Display for SessionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SessionState::Connected => "connected",
            SessionState::Disconnected => "disconnected",
            SessionState::Suspended => "suspended",
            SessionState::Lost => "lost",
            SessionState::Closed => "closed",
        })
    }
}

/// A change of a session's state; see [`crate::Builder::on_state_change`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateChange {
    /// Id of the session.
    pub session: SessionId,
    /// The new state.
    pub state: SessionState,
    /// One line for a log, with the cause.
    pub message: String,
}

impl Shared {
    pub(crate) fn state(&self) -> SessionState {
        // The lease comes first, because the end of a session sets the stage before it ends the lease.
        let is_suspended = self.lease.left().is_zero();
        match self.stage() {
            _ if self.lease.origin.is_forked() => SessionState::Lost,
            Stage::Lost => SessionState::Lost,
            Stage::Closed => SessionState::Closed,
            _ if is_suspended => SessionState::Suspended,
            _ if self.calls.is_disconnected() => SessionState::Disconnected,
            Stage::Open | Stage::Closing | Stage::Leaving => SessionState::Connected,
        }
    }
}

/// The program's function for changes of the state.
#[derive(Clone)]
pub(crate) struct Observer(pub(crate) Arc<dyn Fn(&StateChange) + Send + Sync>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

/// The sessions of one clerk that have an observer.
#[derive(Debug, Default)]
pub(crate) struct Observers(BTreeMap<SessionId, Observed>);

#[derive(Debug)]
struct Observed {
    shared: Arc<Shared>,
    observer: Observer,
    reported: Option<SessionState>,
}

impl Observers {
    pub(crate) fn add(&mut self, shared: Arc<Shared>, observer: Observer) {
        self.0.insert(shared.session_id(), Observed { shared, observer, reported: None });
    }

    /// Reports the state of a session if it has changed. `connection` describes the connection.
    pub(crate) fn check(&mut self, session: SessionId, connection: impl Fn() -> String) {
        if self.0.get_mut(&session).is_some_and(|observed| !observed.check(&connection)) {
            self.0.remove(&session);
        }
    }

    /// Like [`Observers::check`], for all sessions.
    pub(crate) fn check_all(&mut self, connection: impl Fn() -> String) {
        self.0.retain(|_, observed| observed.check(&connection));
    }
}

impl Observed {
    /// Returns false if the session has ended.
    fn check(&mut self, connection: &impl Fn() -> String) -> bool {
        let (session, state) = (self.shared.session_id(), self.shared.state());
        let before = self.reported.replace(state);
        if before != Some(state) {
            let change = match state {
                SessionState::Connected if before.is_none() => "is open",
                SessionState::Connected => "is connected again",
                SessionState::Disconnected => "is disconnected",
                SessionState::Suspended => "is suspended, because its lease ran out, and its locks are invalid",
                SessionState::Lost => "is lost, and its locks with it",
                SessionState::Closed => "is closed",
            };
            let message = match state {
                SessionState::Closed => format!("session {session} {change}"),
                _ => format!("session {session} {change} ({})", connection()),
            };
            if catch_unwind(AssertUnwindSafe(|| (self.observer.0)(&StateChange { session, state, message }))).is_err() {
                tracing::error!(%state, "the function for changes of the state panicked");
            }
        }
        !matches!(state, SessionState::Lost | SessionState::Closed)
    }
}
