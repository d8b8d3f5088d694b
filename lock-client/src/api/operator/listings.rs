//! Operator calls that list semaphores, sessions, and who is waiting for whom.
//!
//! A listing is read page by page, so its parts show the state at different moments. It stops after the page that
//! reaches [`LOCKS_MAX`] entries.

use std::time::Duration;

use lock_protocol::{ForceRelease, ForcedGrant, Listed, Listing, LockName, Nesting, Page, PermitEntry, SessionEntry};

use super::{Operator, unexpected_answer};
use crate::api::client::LOCKS_MAX;
use crate::core::permit_watch::SemaphoreEntry;
use crate::core::wait_graph::{Deadlock, WaitGraph};
use crate::error::QueryError;
use crate::shell::connection::dial::context;

/// The pause between the two checks in [`Operator::deadlocks`]. Most cycles that are not deadlocks clear within it.
const DEADLOCK_PAUSE: Duration = Duration::from_secs(1);

impl Operator {
    /// Returns the semaphores with this prefix that have holders or waiters, sorted by name.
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
        // A name sorts before all longer names that begin with it.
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

    /// Forces the release of a permit, and returns it if its session held it. See [`ForceRelease`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn force_permit(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
        self.change(|service| {
            let force = force.clone();
            async move { service.force_permit(context(), force).await }
        })
        .await
    }

    /// Returns all sessions and their remaining leases, sorted by ID. A client that may list only some
    /// prefixes sees only its own identity's sessions.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn sessions(&self) -> Result<Vec<SessionEntry>, QueryError> {
        let listing = |last: Option<&SessionEntry>| Listing::Sessions { after: last.map(|last| last.session) };
        let take = |page| if let Listed::Sessions { sessions, more } = page { Some((sessions, more)) } else { None };
        self.all_pages(listing, take).await
    }

    /// Returns who is waiting for whom among the locks and semaphores with this prefix. Only those with
    /// waiters are fetched.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn wait_graph(&self, prefix: &str) -> Result<WaitGraph, QueryError> {
        self.wait_graph_among(&[prefix.to_owned()]).await
    }

    /// Like [`Operator::wait_graph`], but across several prefixes, which must not overlap.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn wait_graph_among(&self, prefixes: &[String]) -> Result<WaitGraph, QueryError> {
        let mut all = Vec::new();
        let mut parties = 0;
        for prefix in prefixes {
            let mut after = None;
            // The limit counts the holders and waiters of all prefixes together. Beyond it, the graph is incomplete.
            while parties < LOCKS_MAX {
                let listing = Listing::Waits { prefix: prefix.clone(), after: after.clone() };
                let Listed::Waits { queues, next } = self.list(listing).await? else { return Err(unexpected_answer()) };
                parties += queues.iter().map(|queue| queue.holders.len() + queue.waiters.len()).sum::<usize>();
                all.extend(queues);
                // A position that does not advance would return the same page forever.
                if next.is_none() || next == after {
                    break;
                }
                after = next;
            }
        }
        // The nestings are the same for each prefix.
        let nestings = if all.is_empty() { Vec::new() } else { self.nestings(&prefixes[0]).await? };
        Ok(WaitGraph::nested(all, nestings))
    }

    async fn nestings(&self, prefix: &str) -> Result<Vec<Nesting>, QueryError> {
        let page = |last: Option<&Nesting>| {
            let after = last.map(|last| last.session);
            self.call(move |service| async move { service.nestings(context(), prefix.to_owned(), after).await })
        };
        collect(page).await
    }

    /// Returns possible deadlocks among the locks and semaphores with this prefix; see
    /// [`WaitGraph::deadlocks`]. If it finds cycles, it checks again a second later, and returns only
    /// those that are unchanged.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn deadlocks(&self, prefix: &str) -> Result<Vec<Deadlock>, QueryError> {
        self.deadlocks_among(&[prefix.to_owned()]).await
    }

    /// Like [`Operator::deadlocks`], but across several prefixes, which must not overlap.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn deadlocks_among(&self, prefixes: &[String]) -> Result<Vec<Deadlock>, QueryError> {
        let earlier = self.wait_graph_among(prefixes).await?;
        if earlier.deadlocks().is_empty() {
            return Ok(Vec::new());
        }
        self.pause(DEADLOCK_PAUSE).await?;
        Ok(self.wait_graph_among(prefixes).await?.unchanged_since(&earlier).deadlocks())
    }

    /// Returns one page of a listing.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub async fn list(&self, listing: Listing) -> Result<Listed, QueryError> {
        self.call(|service| {
            let listing = listing.clone();
            async move { service.list(context(), listing).await }
        })
        .await
    }

    /// `listing` builds the request for the page after a given entry. `take` returns a page's entries, and whether
    /// there are more.
    async fn all_pages<T>(
        &self,
        listing: impl Fn(Option<&T>) -> Listing,
        take: impl Fn(Listed) -> Option<(Vec<T>, bool)>,
    ) -> Result<Vec<T>, QueryError> {
        let take = &take;
        collect(|last| {
            let page = self.list(listing(last));
            async move { take(page.await?).map(|(entries, more)| Page { entries, more }).ok_or_else(unexpected_answer) }
        })
        .await
    }
}

/// Concatenates the pages of a listing. `page` reads the page after a given entry.
pub(super) async fn collect<T, Fut>(page: impl Fn(Option<&T>) -> Fut) -> Result<Vec<T>, QueryError>
where
    Fut: Future<Output = Result<Page<T>, QueryError>>,
{
    let mut all = Vec::new();
    loop {
        let next = page(all.last());
        let Page { entries, more } = next.await?;
        let is_last = !more || entries.is_empty();
        all.extend(entries);
        if is_last || all.len() >= LOCKS_MAX {
            return Ok(all);
        }
    }
}
