//! Sessions that run inside other sessions.

use lock_protocol::{Nesting, SessionId};

use crate::api::client::LockClient;
use crate::error::QueryError;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;

impl LockClient {
    /// Declares that the older session `parent` cannot continue until this one ends, so that
    /// [`LockClient::deadlocks`] counts this session's waits as the parent's. Locks are unaffected.
    /// Returns whether the cluster stored the relationship.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn set_parent(&self, parent: SessionId) -> Result<bool, QueryError> {
        let shared = self.shared();
        let nesting = Nesting { session: self.session(), parent };
        let ask = |service: Service| async move { service.set_parent(context(), nesting).await };
        shared.ask(ask).await
    }
}
