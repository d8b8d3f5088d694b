//! Adds the current holder to the error for a wait that has timed out.
//!
//! By then, the waiter has left its queues (C7). The lookup is only a courtesy, so any failure leaves the error
//! unchanged.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_client::{Holder, Listed, Listing, LockClient, LockName, Mode, PermitEntry, QueryError};

use super::{Error, Sessions, Wait};

/// The shortest timeout that triggers a lookup. Each lookup costs an op, and a caller with a shorter timeout is polling
/// or shedding load.
const TIMEOUT_MIN: Duration = Duration::from_millis(50);
/// How long a lookup may delay the error. A shorter timeout lowers this limit.
const LOOKUP_MAX: Duration = Duration::from_millis(250);
/// Maximum number of concurrent lookups per client. Each reads a whole queue, and thousands of waits can time out
/// together.
pub(super) const LOOKUPS_MAX: usize = 16;

/// What a call was waiting for.
#[derive(Clone, Copy)]
pub enum Awaited<'a> {
    /// One lock or a lock set.
    Locks(&'a [(LockName, Mode)]),
    /// A permit of this semaphore.
    Permit(&'a LockName),
}

/// The other sessions that are blocking the caller from one lock or semaphore, oldest first. There is at least one.
struct Blockers<'a> {
    name: &'a LockName,
    holders: Vec<Holder>,
}

type Lookup<'a> = Result<Option<Blockers<'a>>, QueryError>;

impl Sessions {
    /// Passes through the result of an acquire.
    ///
    /// # Errors
    /// Returns the acquire's error, with the holder added if `awaited` stayed in use during a real wait.
    pub async fn with_holder<T>(
        &self,
        acquired: Result<T, Error>,
        awaited: Awaited<'_>,
        wait: Wait,
    ) -> Result<T, Error> {
        match (acquired, wait) {
            // Boxing keeps the acquire's future small.
            (Err(error), Wait::AtMost(timeout)) if error.is_in_use() && timeout >= TIMEOUT_MIN => {
                Err(Box::pin(self.add_holder_to_error(error, awaited, timeout.min(LOOKUP_MAX))).await)
            }
            (acquired, _) => acquired,
        }
    }

    async fn add_holder_to_error(&self, error: Error, awaited: Awaited<'_>, limit: Duration) -> Error {
        let Some(Blockers { name, mut holders }) = self.find_blockers(awaited, limit).await else { return error };

        let is_set = matches!(awaited, Awaited::Locks([_, _, ..]));
        let of_lock = if is_set { format!(" of '{name}'") } else { String::new() };
        let subject = if holders.len() == 1 {
            format!("the holder{of_lock} is")
        } else {
            format!("the holders{of_lock} include")
        };
        let holder = holders.swap_remove(0);
        // These names were chosen by another client, so they may contain line breaks.
        let client = holder.client.replace(char::is_control, "?");
        let host = holder.host.replace(char::is_control, "?");
        error.followed_by(format_args!("{subject} {client} (host {host}, pid {})", holder.pid)).held_by(holder)
    }

    async fn find_blockers<'a>(&self, awaited: Awaited<'a>, limit: Duration) -> Option<Blockers<'a>> {
        let _turn = self.holder_lookups.try_acquire().ok()?;
        let session = self.current()?;
        if session.is_listing_denied.load(Ordering::Relaxed) {
            return None;
        }
        let lookup = async {
            match awaited {
                Awaited::Locks(locks) => blockers_of_locks(&session.client, locks).await,
                Awaited::Permit(name) => blockers_of_permit(&session.client, name).await,
            }
        };
        let found = self.timer().ok()?.within(limit, lookup).await?;
        if matches!(found, Err(QueryError::Denied(_))) {
            session.is_listing_denied.store(true, Ordering::Relaxed);
        }
        found.ok()?
    }
}

// Both lookups leave out the caller's own session, because it can still be listed for a grant that raced with the
// cancellation, or for a lock that it merely caches.

async fn blockers_of_locks<'a>(client: &LockClient, locks: &'a [(LockName, Mode)]) -> Lookup<'a> {
    for (name, mode) in locks {
        // A name sorts before all longer names that begin with it.
        let (page, _) = client.values_page(name.as_str(), None, 1).await?;
        let Some(lock) = page.into_iter().find(|lock| lock.name == *name) else { continue };
        let mut holders: Vec<Holder> = lock.holders.into_iter().map(|held| held.holder).collect();
        holders.retain(|holder| holder.session != client.session());
        holders.retain(|holder| *mode == Mode::Exclusive || holder.mode == Mode::Exclusive);
        if !holders.is_empty() {
            return Ok(Some(Blockers { name, holders }));
        }
    }
    Ok(None)
}

async fn blockers_of_permit<'a>(client: &LockClient, name: &'a LockName) -> Lookup<'a> {
    // The holders come before the waiters, so the first page is enough.
    let first_page = Listing::Permits { prefix: name.to_string(), after: None, watch: false };
    let Listed::Permits { mut permits, .. } = client.list(first_page).await? else { return Ok(None) };
    permits.retain(|permit| permit.name == *name && permit.slot.is_some() && permit.session != client.session());
    if permits.is_empty() {
        return Ok(None);
    }
    Ok(Some(Blockers { name, holders: permits.into_iter().map(holder_of_permit).collect() }))
}

fn holder_of_permit(PermitEntry { session, client, host, pid, token, since_ms, .. }: PermitEntry) -> Holder {
    Holder { session, client, host, pid, mode: Mode::Shared, token, since_ms }
}
