//! Finds the takes of one holder that wait for a lock or permit.
//!
//! No listing shows the holder for which a session waits, so the session's name must show it:
//!
//! | caller | name of the session |
//! |---|---|
//! | `lockctl reserve` | `reserving for "pr-7": ci@runner/lockctl` |
//! | the HTTP service | `pr-7` |
//!
//! An ordinary client can have the second name, too. Its longer lease distinguishes it from a take.

use std::time::Duration;

use lock_client::{LockName, Operator, QueryError, SessionEntry};
use lock_http::TAKE_LEASE_MAX;

use crate::cluster::users::{self, User};

/// Begins the name of the session in which `lockctl reserve` waits. The quotes keep it from matching a longer holder.
pub(crate) fn name_prefix(holder: &str) -> String {
    format!("reserving for \"{holder}\": ")
}

/// The holder's takes of the lock and of the semaphore with this name. A take that has its grant, but not yet its
/// reservation, is among them.
pub(crate) async fn find(operator: &Operator, name: &LockName, holder: &str) -> Result<Vec<User>, QueryError> {
    let (of_lock, of_semaphore) =
        tokio::try_join!(users::of_lock(operator, name), users::of_semaphore(operator, name))?;
    let prefix = name_prefix(holder);
    let (mut takes, mut others): (Vec<_>, Vec<_>) =
        of_lock.into_iter().chain(of_semaphore).partition(|user| user.client.starts_with(&prefix));

    others.retain(|user| user.client == holder);
    if !others.is_empty() {
        let sessions = operator.sessions().await?;
        takes.extend(others.into_iter().filter(|user| has_lease_of_a_take(user, &sessions)));
    }
    Ok(takes)
}

fn has_lease_of_a_take(user: &User, sessions: &[SessionEntry]) -> bool {
    let session = sessions.iter().find(|entry| entry.session == user.session);
    session.is_some_and(|entry| Duration::from_millis(entry.lease_ms) <= TAKE_LEASE_MAX)
}
