//! Operator calls for jobs and their marks.

use lock_protocol::{DeletedMarks, Job, Listed, Listing, LockName, Mark, Page};

use super::listings::collect;
use super::{Operator, unexpected_answer};
use crate::error::QueryError;
use crate::shell::connection::dial::context;
use crate::shell::connection::line::Service;

impl Operator {
    /// Returns the jobs with this prefix and their latest runs, sorted by name.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn jobs(&self, prefix: &str) -> Result<Vec<Job>, QueryError> {
        collect(|last: Option<&Job>| self.jobs_page(prefix, last.map(|last| last.run.name.clone()))).await
    }

    /// Returns the page of [`Operator::jobs`] that follows `after`.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn jobs_page(&self, prefix: &str, after: Option<LockName>) -> Result<Page<Job>, QueryError> {
        let ask = |service: Service| {
            let prefix = prefix.to_owned();
            let after = after.clone();
            async move { service.jobs(context(), prefix, after).await }
        };
        self.call(ask).await
    }

    /// Returns the job with this name, as [`Operator::jobs`] does.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn job(&self, name: impl AsRef<str>) -> Result<Option<Job>, QueryError> {
        let name = LockName::new(name)?;
        // A name sorts before all longer names that begin with it.
        Ok(self.jobs_page(name.as_str(), None).await?.entries.into_iter().find(|job| job.run.name == name))
    }

    /// Returns the [`crate::LockClient::run_once`] marks with this prefix, sorted by name.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn marks(&self, prefix: &str) -> Result<Vec<Mark>, QueryError> {
        collect(|last: Option<&Mark>| self.marks_page(prefix, last.map(|last| last.name.clone()))).await
    }

    /// Returns the page of [`Operator::marks`] that follows `after`.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn marks_page(&self, prefix: &str, after: Option<LockName>) -> Result<Page<Mark>, QueryError> {
        match self.list(Listing::Marks { prefix: prefix.to_owned(), after }).await? {
            Listed::Marks { marks, more } => Ok(Page { entries: marks, more }),
            _ => Err(unexpected_answer()),
        }
    }

    /// Deletes a job's mark, so that the job can run again in the same period. Returns the mark, or
    /// `None` if there was none. Requires the `list` and `force-release` permissions.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn delete_mark(&self, name: impl AsRef<str>) -> Result<Option<Mark>, QueryError> {
        let name = LockName::new(name)?;
        let Some(Job { run: mark, .. }) = self.job(name.as_str()).await? else { return Ok(None) };
        // The reply has no mark if the request was retried, or if a later run has replaced the mark. Either way, this
        // mark is gone.
        self.change(|service| {
            let name = name.clone();
            let token = mark.token;
            async move { service.delete_mark(context(), name, token).await }
        })
        .await?;
        Ok(Some(mark))
    }

    /// Deletes the next batch of up to 1000 marks with this prefix. An empty prefix matches all marks.
    /// Start without `after`, then pass [`DeletedMarks::next`] until it is `None`. After a failover,
    /// the count may be too low.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn delete_marks(&self, prefix: &str, after: Option<LockName>) -> Result<DeletedMarks, QueryError> {
        self.change(|service| {
            let prefix = prefix.to_owned();
            let after = after.clone();
            async move { service.delete_marks(context(), prefix, after).await }
        })
        .await
    }
}
