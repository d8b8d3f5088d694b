//! Functions for operators: semaphores, marks, sessions, and who waits for whom.
//!
//! A listing reads one page after the other, so its parts show the state at different moments. It
//! ends with the page that reaches [`LOCKS_MAX`] entries.

use std::time::Duration;

use lock_protocol::{
    ForceRelease, ForcedGrant, Listed, Listing, LockName, LockServiceClient, Mark, PERMIT_REVISION, PermitEntry,
    Refusal, SessionEntry,
};
use tarpc::client::RpcError;

use crate::api::client::{LOCKS_MAX, LockClient};
use crate::core::permit_watch::SemaphoreEntry;
use crate::core::wait_graph::{Deadlock, WaitGraph};
use crate::error::QueryError;
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::dial::context;

/// Time between the two readings of [`LockClient::deadlocks`]. Most cycles that are not deadlocks
/// end within it.
const DEADLOCK_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn another_answer() -> QueryError {
    QueryError::Refused("the server answered another question".into())
}

impl LockClient {
    /// Returns the semaphores with this prefix that have holders or waiters, by name.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn semaphores(&self, prefix: &str) -> Result<Vec<SemaphoreEntry>, QueryError> {
        Ok(SemaphoreEntry::group(self.permits_while(prefix, |_| true).await?))
    }

    /// Returns the holders and waiters of a semaphore.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn inspect_semaphore(&self, name: impl AsRef<str>) -> Result<SemaphoreEntry, QueryError> {
        let name = LockName::new(name)?;
        // A name comes before all longer names that begin with it.
        let permits = self.permits_while(name.as_str(), |permit| permit.name == name).await?;
        Ok(SemaphoreEntry::group(permits).pop().unwrap_or(SemaphoreEntry::unused(name)))
    }

    async fn permits_while(
        &self,
        prefix: &str,
        is_wanted: impl Fn(&PermitEntry) -> bool,
    ) -> Result<Vec<PermitEntry>, QueryError> {
        let listing = |last: Option<&PermitEntry>| Listing::Permits {
            prefix: prefix.to_owned(),
            after: last.map(|last| (last.name.clone(), last.token)),
            watch: false,
        };
        let take = |page| {
            let Listed::Permits { mut permits, more, .. } = page else { return None };
            let more = more && permits.last().is_some_and(&is_wanted);
            permits.retain(&is_wanted);
            Some((permits, more))
        };
        self.all_pages(listing, take).await
    }

    /// Takes a permit by force, and returns it if its session held it. See [`ForceRelease`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_permit(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
        self.ask_primary(|service| {
            let force = force.clone();
            async move { service.force_permit(context(), force).await }
        })
        .await
    }

    /// Returns the marks of [`LockClient::run_once`] with this prefix, by name.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn marks(&self, prefix: &str) -> Result<Vec<Mark>, QueryError> {
        let listing = |last: Option<&Mark>| Listing::Marks {
            prefix: prefix.to_owned(),
            after: last.map(|last| last.name.clone()),
        };
        let take = |page| if let Listed::Marks { marks, more } = page { Some((marks, more)) } else { None };
        self.all_pages(listing, take).await
    }

    /// Deletes the mark of a job, so that it can run again in the same period. Returns the mark, or
    /// `None` if the job has none. The access rules must allow `list` and `force-release`.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn delete_mark(&self, name: impl AsRef<str>) -> Result<Option<Mark>, QueryError> {
        let name = LockName::new(name)?;
        let listing = Listing::Marks { prefix: name.to_string(), after: None };
        let Listed::Marks { marks, .. } = self.list(listing).await? else { return Err(another_answer()) };
        let Some(mark) = marks.into_iter().find(|mark| mark.name == name) else { return Ok(None) };
        // The answer has no mark if the request was repeated, or if a later run has replaced the
        // mark. This mark is gone in both cases.
        self.ask_primary(|service| {
            let (name, token) = (name.clone(), mark.token);
            async move { service.delete_mark(context(), name, token).await }
        })
        .await?;
        Ok(Some(mark))
    }

    /// Returns all sessions with their remaining leases, by id.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn sessions(&self) -> Result<Vec<SessionEntry>, QueryError> {
        let listing = |last: Option<&SessionEntry>| Listing::Sessions { after: last.map(|last| last.session) };
        let take = |page| if let Listed::Sessions { sessions, more } = page { Some((sessions, more)) } else { None };
        self.all_pages(listing, take).await
    }

    /// Returns who waits for whom, among the locks and semaphores with this prefix. Only those with
    /// waiters are transferred.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn wait_graph(&self, prefix: &str) -> Result<WaitGraph, QueryError> {
        let (mut all, mut parties, mut after) = (Vec::new(), 0, None);
        loop {
            let listing = Listing::Waits { prefix: prefix.to_owned(), after: after.clone() };
            let Listed::Waits { queues, next } = self.list(listing).await? else { return Err(another_answer()) };
            parties += queues.iter().map(|queue| queue.holders.len() + queue.waiters.len()).sum::<usize>();
            all.extend(queues);
            if next.is_none() || next == after || parties >= LOCKS_MAX {
                return Ok(WaitGraph::new(all));
            }
            after = next;
        }
    }

    /// Returns the possible deadlocks among the locks and semaphores with this prefix; see
    /// [`WaitGraph::deadlocks`]. If there are cycles, it reads the waits again after a second, and
    /// returns only cycles in which nothing has changed.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn deadlocks(&self, prefix: &str) -> Result<Vec<Deadlock>, QueryError> {
        let earlier = self.wait_graph(prefix).await?;
        if earlier.deadlocks().is_empty() {
            return Ok(Vec::new());
        }
        let shared = self.shared();
        // The timer would never fire after the end of the session.
        let pause =
            async { shared.within(DEADLOCK_PAUSE, shared.ended()).await.map_or(Ok(()), |()| Err(QueryError::Closed)) };
        shared.confine(QueryError::Closed, pause).await?;
        Ok(self.wait_graph(prefix).await?.unchanged_since(&earlier).deadlocks())
    }

    /// Returns one page of a listing.
    ///
    /// # Errors
    /// See [`QueryError`], and [`QueryError::is_unsupported`] for servers of an older version.
    pub async fn list(&self, listing: Listing) -> Result<Listed, QueryError> {
        self.ask_primary(|service| {
            let listing = listing.clone();
            async move { service.list(context(), listing).await }
        })
        .await
    }

    /// `listing` asks for the page after an entry. `take` returns the entries of a page, and whether
    /// there are more.
    async fn all_pages<T>(
        &self,
        listing: impl Fn(Option<&T>) -> Listing,
        take: impl Fn(Listed) -> Option<(Vec<T>, bool)>,
    ) -> Result<Vec<T>, QueryError> {
        let mut all = Vec::new();
        loop {
            let next = listing(all.last());
            let (entries, more) = take(self.list(next).await?).ok_or_else(another_answer)?;
            let is_last = !more || entries.is_empty();
            all.extend(entries);
            if is_last || all.len() >= LOCKS_MAX {
                return Ok(all);
            }
        }
    }

    async fn ask_primary<R, Fut>(&self, ask: impl Fn(LockServiceClient) -> Fut) -> Result<R, QueryError>
    where
        Fut: Future<Output = Result<Result<R, Refusal>, RpcError>>,
    {
        let shared = self.shared();
        Ok(shared.call_revision(PERMIT_REVISION, &shared.calls.questions, QUERY_TIMEOUT, ask).await?)
    }
}
