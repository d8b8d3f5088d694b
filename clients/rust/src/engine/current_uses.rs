//! An observed client's waiters and holders, for a metrics exporter to read.

use std::collections::BTreeMap;
use std::sync::Arc;

use lock_client::LockName;

use super::Mutex;
use crate::listener::{CurrentUse, Kind};

/// Clones refer to the same acquisitions. A forked child must not use it.
#[derive(Clone, Default)]
pub struct CurrentUses(Arc<Mutex<BTreeMap<u64, CurrentUse>>>);

impl CurrentUses {
    /// All acquisitions, oldest first.
    pub fn all(&self) -> Vec<CurrentUse> {
        self.0.lock().values().cloned().collect()
    }

    /// Returns the key of the new acquisition.
    pub(super) fn add(&self, name: LockName, kind: Kind, is_granted: bool) -> u64 {
        let mut uses = self.0.lock();
        let key = uses.last_key_value().map_or(0, |(key, _)| key + 1);
        uses.insert(key, CurrentUse { name, kind, is_granted });
        key
    }

    pub(super) fn grant(&self, key: u64) {
        self.0.lock().entry(key).and_modify(|current| current.is_granted = true);
    }

    pub(super) fn remove(&self, key: u64) -> Option<CurrentUse> {
        self.0.lock().remove(&key)
    }
}
