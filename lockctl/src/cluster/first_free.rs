//! Takes one of several locks without a wait for their holders.
//!
//! A try of a held lock can take [`lock_client::TRY_WAIT`], so these tries run together. Tries of free locks run one
//! after the other, because each would keep its lock from other clients for a moment.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use lock_client::{AcquireError, CacheMode, LockClient, LockGuard, LockName, Mode};

use crate::cluster::listings::lock_with_values;

/// Longest wait for the holders of the locks. Without an answer, a lock is tried as if it were free.
const LISTING_MAX: Duration = Duration::from_secs(1);

/// Tries the locks without a holder in the given order, until it gets one or the request `is_overdue`. Returns `None`
/// if it gets no lock.
///
/// With `tries_held`, it then tries the other locks, because they may only be *cached*: a client holds them without
/// using them, and releases them on request. Only `--try` sets `tries_held`, and such a request is never overdue.
pub(super) async fn try_any(
    client: &LockClient,
    names: &[LockName],
    mode: Mode,
    tries_held: bool,
    is_overdue: impl Fn() -> bool,
) -> Result<Option<LockGuard>, AcquireError> {
    // A single lock leaves no choice, so it is tried without a listing.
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

    // Several of these tries can succeed. Only the first grant is used, and the others must not stay cached, or fail
    // the try of another client.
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

/// False if that is unknown, for example because the access rules hide it.
async fn is_held(client: &LockClient, name: &LockName, mode: Mode) -> bool {
    let Ok(Ok(lock)) = tokio::time::timeout(LISTING_MAX, lock_with_values(&client.operator(), name)).await else {
        return false;
    };
    !lock.waiters.is_empty() || lock.holders.iter().any(|it| [it.holder.mode, mode].contains(&Mode::Exclusive))
}
