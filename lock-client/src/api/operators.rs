//! Functions for operators: list locks, read the status, and take locks by force.

use std::pin::pin;

use futures::future::{Either, select};
use lock_protocol::{
    FencingToken, ForceRelease, ForcedGrant, LockEntry, LockName, MemberStatus, PAGE_MAX_ENTRIES, Query, QueryAnswer,
    ReadLocks, RetainedLocks, SessionId, WatchedLock,
};

use crate::api::client::{LOCKS_MAX, LockClient};
use crate::api::members::member_status;
use crate::error::QueryError;
use crate::shell::connection::calls::{CallError, QUERY_TIMEOUT, WATCH_REVISION};
use crate::shell::connection::dial::context;

impl LockClient {
    /// Returns the locks with this prefix that have holders or waiters, by name, at most
    /// [`LOCKS_MAX`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn locks(&self, prefix: &str) -> Result<Vec<LockEntry>, QueryError> {
        let mut all: Vec<LockEntry> = Vec::new();
        loop {
            let after = all.last().map(|entry| entry.name.clone());
            let (page, more) = self.locks_page(prefix, after, PAGE_MAX_ENTRIES).await?;
            let goes_on = page.first().is_some_and(|first| all.last().is_none_or(|last| first.name > last.name));
            all.extend(page);
            if !more || !goes_on || all.len() >= LOCKS_MAX {
                all.truncate(LOCKS_MAX);
                return Ok(all);
            }
        }
    }

    /// Returns one page of [`LockClient::locks`] with the names after `after`, and whether there
    /// are more.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn locks_page(
        &self,
        prefix: &str,
        after: Option<LockName>,
        limit: usize,
    ) -> Result<(Vec<LockEntry>, bool), QueryError> {
        let limit = u32::try_from(limit.min(PAGE_MAX_ENTRIES)).unwrap_or(u32::MAX);
        match self.query(Query::Locks { prefix: prefix.to_owned(), after, limit }).await? {
            QueryAnswer::Locks { entries, more } => Ok((entries, more)),
            QueryAnswer::Inspect(_) | QueryAnswer::Forced(_) | QueryAnswer::Kept { .. } => {
                Err(QueryError::Refused("the server answered another question".into()))
            }
        }
    }

    /// Like [`LockClient::locks_page`], with the values that the holders have published. Servers of
    /// the first version have no values.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn values_page(
        &self,
        prefix: &str,
        after: Option<LockName>,
        limit: usize,
    ) -> Result<(Vec<WatchedLock>, bool), QueryError> {
        let shared = self.shared();
        let page_limit = u32::try_from(limit.min(PAGE_MAX_ENTRIES)).unwrap_or(u32::MAX);
        let read = ReadLocks { prefix: prefix.to_owned(), after: after.clone(), limit: page_limit, watch: false };
        let ask = |service: lock_protocol::LockServiceClient| {
            let read = read.clone();
            async move { service.read_locks(context(), read).await }
        };
        match shared.call_revision(WATCH_REVISION, &shared.calls.questions, QUERY_TIMEOUT, ask).await {
            Ok(page) => Ok((page.locks, page.more)),
            Err(CallError::UnknownCall) => {
                let (page, more) = self.locks_page(prefix, after, limit).await?;
                Ok((page.into_iter().map(WatchedLock::from).collect(), more))
            }
            Err(CallError::Query(error)) => Err(error),
        }
    }

    /// Returns the holders and waiters of a lock.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<LockEntry, QueryError> {
        match self.query(Query::Inspect { name: LockName::new(name)? }).await? {
            QueryAnswer::Inspect(entry) => Ok(entry),
            QueryAnswer::Locks { .. } | QueryAnswer::Forced(_) | QueryAnswer::Kept { .. } => {
                Err(QueryError::Refused("the server answered another question".into()))
            }
        }
    }

    /// Returns the dead sessions after `after` that have retained locks, and whether there are
    /// more.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn kept_page(&self, after: Option<SessionId>) -> Result<(Vec<RetainedLocks>, bool), QueryError> {
        let limit = u32::try_from(PAGE_MAX_ENTRIES).unwrap_or(u32::MAX);
        match self.query(Query::Kept { after, limit }).await? {
            QueryAnswer::Kept { entries, more } => Ok((entries, more)),
            _ => Err(QueryError::Refused("the server answered another question".into())),
        }
    }

    /// Ends grants by force, and returns the ones that it ended. See [`ForceRelease`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_release(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
        let ask = |service: lock_protocol::LockServiceClient| {
            let force = force.clone();
            async move { service.force_release(context(), force).await }
        };
        self.shared().call(QUERY_TIMEOUT, ask).await
    }

    /// Frees a retained lock without waiting for recovery or the lock delay. What the dead session
    /// did not flush may be lost. Returns the ended grants; none if no dead session retains the
    /// lock with this token.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_kept(&self, name: impl AsRef<str>, token: FencingToken) -> Result<Vec<ForcedGrant>, QueryError> {
        let name = LockName::new(name)?;
        let ask = |service: lock_protocol::LockServiceClient| {
            let name = name.clone();
            async move { service.force_kept(context(), name, token).await }
        };
        self.shared().call(QUERY_TIMEOUT, ask).await
    }

    /// Sends a query to the primary.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn query(&self, query: Query) -> Result<QueryAnswer, QueryError> {
        let ask = |service: lock_protocol::LockServiceClient| {
            let query = query.clone();
            async move { service.query(context(), query).await }
        };
        self.shared().call(QUERY_TIMEOUT, ask).await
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
