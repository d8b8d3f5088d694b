//! Operator calls that list locks and force their release.

use lock_protocol::{
    AuxiliaryAnswer, AuxiliaryCall, FencingToken, ForceRelease, ForcedGrant, LockEntry, LockName, PAGE_MAX_ENTRIES,
    ParkedLock, Query, QueryAnswer, ReadLocks, RetainedLocks, SessionId, WatchedLock,
};

use super::listings::collect;
use super::{Operator, unexpected_answer};
use crate::api::client::LOCKS_MAX;
use crate::error::QueryError;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;

impl Operator {
    /// Returns up to [`LOCKS_MAX`] locks with this prefix that have holders or waiters, sorted by name.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn locks(&self, prefix: &str) -> Result<Vec<LockEntry>, QueryError> {
        let mut all: Vec<LockEntry> = Vec::new();
        loop {
            let after = all.last().map(|entry| entry.name.clone());
            let (page, more) = self.locks_page(prefix, after, PAGE_MAX_ENTRIES).await?;
            // After a page that is empty or does not advance, further requests could return the same page forever.
            let goes_on = page.first().is_some_and(|first| all.last().is_none_or(|last| first.name > last.name));
            all.extend(page);
            if !more || !goes_on || all.len() >= LOCKS_MAX {
                all.truncate(LOCKS_MAX);
                return Ok(all);
            }
        }
    }

    /// Returns the page of [`Operator::locks`] that follows `after`, and whether there are more.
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
            QueryAnswer::Inspect(_) | QueryAnswer::Forced(_) | QueryAnswer::Kept { .. } => Err(unexpected_answer()),
        }
    }

    /// Like [`Operator::locks_page`], but includes the holders' published values.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn values_page(
        &self,
        prefix: &str,
        after: Option<LockName>,
        limit: usize,
    ) -> Result<(Vec<WatchedLock>, bool), QueryError> {
        let page_limit = u32::try_from(limit.min(PAGE_MAX_ENTRIES)).unwrap_or(u32::MAX);
        let read = ReadLocks { prefix: prefix.to_owned(), after, limit: page_limit, watch: false };
        let ask = async |service: Service| service.read_locks(context(), read.clone()).await;
        let page = self.call(ask).await?;
        Ok((page.locks, page.more))
    }

    /// Returns the holders and waiters of a lock.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<LockEntry, QueryError> {
        match self.query(Query::Inspect { name: LockName::new(name)? }).await? {
            QueryAnswer::Inspect(entry) => Ok(entry),
            QueryAnswer::Locks { .. } | QueryAnswer::Forced(_) | QueryAnswer::Kept { .. } => Err(unexpected_answer()),
        }
    }

    /// Returns a listed lock's sender and remaining time, if it is parked and waiting to be claimed.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn parked(&self, lock: &WatchedLock) -> Result<Option<ParkedLock>, QueryError> {
        // A parking session's id is its grant's token, so no call is needed for other locks.
        let Some(held) = lock.holders.first().filter(|held| held.holder.session.0 == held.holder.token.0) else {
            return Ok(None);
        };
        let call = AuxiliaryCall::Parked { prefix: lock.name.as_str().to_owned(), after: None };
        match self.call_auxiliary(call).await? {
            AuxiliaryAnswer::Parked(page) => Ok(page.entries.into_iter().find(|it| it.token == held.holder.token)),
            _ => Err(unexpected_answer()),
        }
    }

    /// Returns the parked locks with this prefix, sorted by name.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn parked_locks(&self, prefix: &str) -> Result<Vec<ParkedLock>, QueryError> {
        collect(|last: Option<&ParkedLock>| {
            let call = AuxiliaryCall::Parked { prefix: prefix.to_owned(), after: last.map(|last| last.name.clone()) };
            async move {
                match self.call_auxiliary(call).await? {
                    AuxiliaryAnswer::Parked(page) => Ok(page),
                    _ => Err(unexpected_answer()),
                }
            }
        })
        .await
    }

    /// Returns dead sessions with retained locks, starting after `after`, and whether there are more.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn kept_page(&self, after: Option<SessionId>) -> Result<(Vec<RetainedLocks>, bool), QueryError> {
        let limit = u32::try_from(PAGE_MAX_ENTRIES).unwrap_or(u32::MAX);
        match self.query(Query::Kept { after, limit }).await? {
            QueryAnswer::Kept { entries, more } => Ok((entries, more)),
            _ => Err(unexpected_answer()),
        }
    }

    /// Forces the release of grants, and returns those affected. See [`ForceRelease`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_release(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
        let ask = async |service: Service| service.force_release(context(), force.clone()).await;
        self.change(ask).await
    }

    /// Frees a retained lock without waiting for recovery or the lock delay, so the dead session's
    /// unflushed data may be lost. Returns the released grants, or none if no dead session retains
    /// the lock with this token.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_kept(&self, name: impl AsRef<str>, token: FencingToken) -> Result<Vec<ForcedGrant>, QueryError> {
        let name = LockName::new(name)?;
        let ask = async |service: Service| service.force_kept(context(), name.clone(), token).await;
        self.change(ask).await
    }

    /// Sends a query to the primary.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn query(&self, query: Query) -> Result<QueryAnswer, QueryError> {
        let ask = async |service: Service| service.query(context(), query.clone()).await;
        self.call(ask).await
    }
}
