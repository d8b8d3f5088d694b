//! The operator's functions that a [`LockClient`] offers itself.

use std::pin::pin;

use futures::future::{Either, select};
use lock_protocol::{
    FencingToken, ForceRelease, ForcedGrant, Listed, Listing, LockEntry, LockName, Mark, MemberStatus, Query,
    QueryAnswer, RetainedLocks, SessionEntry, SessionId, WatchedLock,
};

use super::{Operator, Via};
use crate::api::client::LockClient;
use crate::api::members::member_status;
use crate::core::permit_watch::SemaphoreEntry;
use crate::core::wait_graph::{Deadlock, WaitGraph};
use crate::error::QueryError;

impl LockClient {
    /// Returns all functions for operators, on the connection of this client. Like a clone, the result
    /// keeps the session alive.
    pub fn operator(&self) -> Operator {
        Operator(Via::Session(self.clone()))
    }

    /// See [`Operator::locks`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn locks(&self, prefix: &str) -> Result<Vec<LockEntry>, QueryError> {
        self.operator().locks(prefix).await
    }

    /// See [`Operator::locks_page`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn locks_page(
        &self,
        prefix: &str,
        after: Option<LockName>,
        limit: usize,
    ) -> Result<(Vec<LockEntry>, bool), QueryError> {
        self.operator().locks_page(prefix, after, limit).await
    }

    /// See [`Operator::values_page`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn values_page(
        &self,
        prefix: &str,
        after: Option<LockName>,
        limit: usize,
    ) -> Result<(Vec<WatchedLock>, bool), QueryError> {
        self.operator().values_page(prefix, after, limit).await
    }

    /// See [`Operator::inspect`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<LockEntry, QueryError> {
        self.operator().inspect(name).await
    }

    /// See [`Operator::kept_page`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn kept_page(&self, after: Option<SessionId>) -> Result<(Vec<RetainedLocks>, bool), QueryError> {
        self.operator().kept_page(after).await
    }

    /// See [`Operator::force_release`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_release(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
        self.operator().force_release(force).await
    }

    /// See [`Operator::force_kept`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_kept(&self, name: impl AsRef<str>, token: FencingToken) -> Result<Vec<ForcedGrant>, QueryError> {
        self.operator().force_kept(name, token).await
    }

    /// See [`Operator::query`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn query(&self, query: Query) -> Result<QueryAnswer, QueryError> {
        self.operator().query(query).await
    }

    /// See [`Operator::semaphores`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn semaphores(&self, prefix: &str) -> Result<Vec<SemaphoreEntry>, QueryError> {
        self.operator().semaphores(prefix).await
    }

    /// See [`Operator::inspect_semaphore`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn inspect_semaphore(&self, name: impl AsRef<str>) -> Result<SemaphoreEntry, QueryError> {
        self.operator().inspect_semaphore(name).await
    }

    /// See [`Operator::force_permit`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_permit(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
        self.operator().force_permit(force).await
    }

    /// See [`Operator::marks`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn marks(&self, prefix: &str) -> Result<Vec<Mark>, QueryError> {
        self.operator().marks(prefix).await
    }

    /// See [`Operator::delete_mark`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn delete_mark(&self, name: impl AsRef<str>) -> Result<Option<Mark>, QueryError> {
        self.operator().delete_mark(name).await
    }

    /// See [`Operator::sessions`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn sessions(&self) -> Result<Vec<SessionEntry>, QueryError> {
        self.operator().sessions().await
    }

    /// See [`Operator::wait_graph`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn wait_graph(&self, prefix: &str) -> Result<WaitGraph, QueryError> {
        self.operator().wait_graph(prefix).await
    }

    /// See [`Operator::deadlocks`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn deadlocks(&self, prefix: &str) -> Result<Vec<Deadlock>, QueryError> {
        self.operator().deadlocks(prefix).await
    }

    /// See [`Operator::list`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn list(&self, listing: Listing) -> Result<Listed, QueryError> {
        self.operator().list(listing).await
    }

    /// Returns the status that one member reports of itself.
    ///
    /// # Errors
    /// The member did not answer.
    pub async fn member_status(&self, endpoint: &str) -> Result<MemberStatus, QueryError> {
        self.shared().confine(QueryError::Closed, self.ask_member(endpoint)).await
    }

    async fn ask_member(&self, endpoint: &str) -> Result<MemberStatus, QueryError> {
        let (endpoint, tls) = (endpoint.to_owned(), self.tls().cloned());
        let asked = self.shared().handle.spawn(async move { member_status(&endpoint, tls.as_ref()).await });
        // The clerk's runtime runs no tasks after the end of the session.
        match select(asked, pin!(self.shared().ended())).await {
            Either::Left((answer, _)) => answer.unwrap_or(Err(QueryError::Closed)),
            Either::Right(_) => Err(QueryError::Closed),
        }
    }
}
