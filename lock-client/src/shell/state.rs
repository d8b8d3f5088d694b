//! The state of a session, for health checks and logs (C9).

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use lock_protocol::SessionId;

/// The state of a session; see [`crate::LockClient::state`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionState {
    /// The lease is valid, and the client is connected to the primary.
    Connected,
    /// The client is searching for the primary. Its guards stay valid until the lease runs out.
    Disconnected,
    /// The lease has run out, and all guards are invalid. The session resumes if it is renewed.
    Suspended,
    /// The cluster terminated the session or was replaced, or the client was inherited through
    /// `fork()`.
    Lost,
    /// The application closed or abandoned the session.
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

/// A change in a session's state; see [`crate::Builder::on_state_change`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateChange {
    /// The session ID.
    pub session: SessionId,
    /// The new state.
    pub state: SessionState,
    /// A one-line log message that includes the cause.
    pub message: String,
}

/// The application's callback for state changes.
#[derive(Clone)]
pub(crate) struct Observer {
    callback: Arc<dyn Fn(&StateChange) + Send + Sync>,
    last_reported: Option<SessionState>,
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

impl Observer {
    pub(crate) fn new(call: impl Fn(&StateChange) + Send + Sync + 'static) -> Self {
        Observer { callback: Arc::new(call), last_reported: None }
    }

    /// Reports the state if it has changed. `connection` describes the connection.
    pub(crate) fn report_if_changed(
        &mut self,
        session: SessionId,
        state: SessionState,
        connection: impl Fn() -> String,
    ) {
        let before = self.last_reported.replace(state);
        if before != Some(state) {
            let change = match state {
                SessionState::Connected if before.is_none() => "is open",
                SessionState::Connected => "is connected again",
                SessionState::Disconnected => "is disconnected",
                SessionState::Suspended => {
                    "is suspended because its lease expired; do not rely on its locks while the client tries to \
                     renew the lease"
                }
                SessionState::Lost => "is lost, along with all its locks; stop any work that relies on them",
                SessionState::Closed => "is closed",
            };
            let message = match state {
                SessionState::Closed => format!("session {session} {change}"),
                _ => format!("session {session} {change} ({})", connection()),
            };
            if catch_unwind(AssertUnwindSafe(|| (self.callback)(&StateChange { session, state, message }))).is_err() {
                tracing::error!(%state, "the on_state_change callback panicked; the client ignores the panic");
            }
        }
    }
}
