//! Finds one holder's reservation requests that are waiting for a lock or permit.
//!
//! No listing shows which holder a session is waiting on behalf of, so we have to tell from the session's name:
//!
//! | caller | name of the session |
//! |---|---|
//! | `lockctl reserve` | `reserving for "pr-7": ci@runner/lockctl` |
//! | the HTTP service | `pr-7` |
//!
//! An ordinary client can have the second name too, but its longer lease distinguishes it from a reservation request.

use std::time::Duration;

use lock_client::{LockName, Operator, QueryError, SessionEntry};
use lock_http::REQUEST_LEASE_MAX;

use crate::cluster::users::{self, User};

/// The name prefix of the session in which `lockctl reserve` waits. The quotes keep it from matching a longer holder
/// name.
pub(crate) fn name_prefix(holder: &str) -> String {
    format!("reserving for \"{holder}\": ")
}

/// The holder's reservation requests for the lock and the semaphore with this name, including those that have been
/// granted but not yet turned into a reservation.
pub(crate) async fn find(operator: &Operator, name: &LockName, holder: &str) -> Result<Vec<User>, QueryError> {
    let (of_lock, of_semaphore) =
        tokio::try_join!(users::of_lock(operator, name), users::semaphore_users(operator, name))?;
    let prefix = name_prefix(holder);
    let (mut takes, mut others): (Vec<_>, Vec<_>) =
        of_lock.into_iter().chain(of_semaphore).partition(|user| user.client.starts_with(&prefix));

    others.retain(|user| user.client == holder);
    if !others.is_empty() {
        let sessions = operator.sessions().await?;
        takes.extend(others.into_iter().filter(|user| has_reserve_lease(user, &sessions)));
    }
    Ok(takes)
}

fn has_reserve_lease(user: &User, sessions: &[SessionEntry]) -> bool {
    let session = sessions.iter().find(|entry| entry.session == user.session);
    session.is_some_and(|entry| Duration::from_millis(entry.lease_ms) <= REQUEST_LEASE_MAX)
}
