//! Locks in JSON output. Scripts rely on these keys being stable.

use lock_client::{Holder, LockName, LockValue, Waiter, WatchedHolder, WatchedLock};
use serde::Serialize;

/// A lock with its holders, values and waiters.
#[derive(Debug, Serialize)]
pub(crate) struct LockJson<'a> {
    name: &'a LockName,
    holders: Vec<HolderJson<'a>>,
    waiters: &'a [Waiter],
}

#[derive(Debug, Serialize)]
struct HolderJson<'a> {
    #[serde(flatten)]
    holder: &'a Holder,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a LockValue>,
}

impl<'a> From<&'a WatchedLock> for LockJson<'a> {
    fn from(lock: &'a WatchedLock) -> Self {
        let holder = |held: &'a WatchedHolder| HolderJson { holder: &held.holder, value: held.value.as_ref() };
        LockJson { name: &lock.name, holders: lock.holders.iter().map(holder).collect(), waiters: &lock.waiters }
    }
}
