//! Operator calls that report who is using how much of the cluster, and terminate a session.

use lock_protocol::{Evicted, OwnedSession, SessionId, Usage};

use super::Operator;
use super::listings::collect;
use crate::api::client::LOCKS_MAX;
use crate::error::QueryError;
use crate::shell::connection::dial::context;

impl Operator {
    /// Returns each resource's usage and limit, and each identity's usage and quota.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn usage(&self) -> Result<Usage, QueryError> {
        let page = |after: Option<String>| {
            self.call(move |service| {
                let after = after.clone();
                async move { service.usage(context(), after).await }
            })
        };
        let mut usage = page(None).await?;
        let all = &mut usage.identities;
        while all.more && all.entries.len() < LOCKS_MAX {
            let after = all.entries.last().map(|last| last.identity.clone());
            let next = page(after).await?.identities;
            all.more = next.more && !next.entries.is_empty();
            all.entries.extend(next.entries);
        }
        Ok(usage)
    }

    /// Like [`Operator::sessions`], but includes each session's identity and lock entries.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn owned_sessions(&self) -> Result<Vec<OwnedSession>, QueryError> {
        collect(|last: Option<&OwnedSession>| {
            let after = last.map(|last| last.entry.session);
            self.call(move |service| async move { service.owned_sessions(context(), after).await })
        })
        .await
    }

    /// Terminates any client's session. Its locks and permits remain held until its lease expires. With
    /// `now`, they are freed even though the client may still be using them; see
    /// [`crate::ForceRelease::now`]. Requires the `force-release` permission for all names.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn end_session(&self, session: SessionId, now: bool) -> Result<Evicted, QueryError> {
        self.change(|service| async move { service.end_session(context(), session, now).await }).await
    }
}
