//! Sessions that run inside other sessions.

use lock_protocol::{Nesting, SessionId, TEAM_REVISION};

use crate::api::client::LockClient;
use crate::error::QueryError;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;

impl LockClient {
    /// States that the older session `parent` cannot go on until this one has ended. The waits of this
    /// session then count as the parent's in [`LockClient::deadlocks`]. It has no effect on locks.
    /// Returns whether the cluster has stored it.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn set_parent(&self, parent: SessionId) -> Result<bool, QueryError> {
        let (shared, nesting) = (self.shared(), Nesting { session: self.session(), parent });
        let ask = |service: Service| async move { service.set_parent(context(), nesting).await };
        Ok(shared.ask(TEAM_REVISION, ask).await?)
    }
}
