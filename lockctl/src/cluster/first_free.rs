//! Acquires any one of several locks, without waiting for their holders.
//!
//! Trying a held lock can take up to [`lock_client::TRY_WAIT`], so those locks are tried concurrently. Free locks are
//! tried one at a time, because each attempt would briefly keep its lock from other clients.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use lock_client::{AcquireError, CacheMode, LockClient, LockGuard, LockName, Mode};

use crate::cluster::listings::lock_with_values;

/// Timeout for listing a lock's holders. If there is no response, the lock is tried as if it were free.
const LISTING_TIMEOUT: Duration = Duration::from_secs(1);

/// Tries the locks that have no holder in the given order, until it acquires one or the request `is_overdue`. Returns
/// `None` if it acquires none.
///
/// With `tries_held`, it then tries the other locks, because they may just be *cached*, meaning that a client holds
/// them without using them and releases them on request. Only `--try` sets `tries_held`, and such a request is never
/// overdue.
pub(super) async fn try_any(
    client: &LockClient,
    names: &[LockName],
    mode: Mode,
    tries_held: bool,
    is_overdue: impl Fn() -> bool,
) -> Result<Option<LockGuard>, AcquireError> {
    // With a single lock there is no choice to make, so skip the listing.
    let are_held = join_all(names.iter().map(async |name| names.len() > 1 && is_held(client, name, mode).await)).await;
    let (held, free): (Vec<_>, Vec<_>) = names.iter().zip(are_held).partition(|(_, is_held)| *is_held);

    for (name, _) in free {
        if is_overdue() {
            return Ok(None);
        }
        if let Some(guard) = client.try_acquire(name.as_str(), mode).await? {
            return Ok(Some(guard));
        }
    }
    if !tries_held {
        return Ok(None);
    }

    // Several of these attempts can succeed. Only the first grant is used, and the others must not stay cached, or make
    // another client's try-acquire fail.
    let client = client.with_cache_mode(CacheMode::Never);
    let _unused: Vec<_> = held.iter().map(|(name, _)| client.mark_unused(name.as_str())).collect();
    let mut tries: FuturesUnordered<_> = held.iter().map(|(name, _)| client.try_acquire(name.as_str(), mode)).collect();
    while let Some(tried) = tries.next().await {
        if let Some(guard) = tried? {
            return Ok(Some(guard));
        }
    }
    Ok(None)
}

/// Returns false if we cannot tell, for example because the access rules hide the lock.
async fn is_held(client: &LockClient, name: &LockName, mode: Mode) -> bool {
    let Ok(Ok(lock)) = tokio::time::timeout(LISTING_TIMEOUT, lock_with_values(&client.operator(), name)).await else {
        return false;
    };
    !lock.waiters.is_empty() || lock.holders.iter().any(|it| [it.holder.mode, mode].contains(&Mode::Exclusive))
}
