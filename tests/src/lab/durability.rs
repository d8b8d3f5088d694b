//! The durability modes of a lab cluster, and what survives a crash.
//!
//! In `ring` mode, a directory in shared memory represents the memory of a member's host, which outlives the process.
//! [`Cluster::wipe_memory`] removes it, as a host crash would.

use std::path::Path;

use rsm::Durability;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, DEADLINE, POLL, remove};
use super::failure::{Checked, wrong};

pub(super) const SHARED_MEMORY: &str = "/dev/shm";

/// Settings shared by all members.
#[derive(Debug, Default)]
pub(super) struct StorageSettings {
    mode: Durability,
    /// The shared-memory directory for `ring` mode.
    shared_memory_dir: Option<TempDir>,
}

impl StorageSettings {
    /// Flags for a member's command line.
    pub(super) fn flags(&self, id: u64) -> Vec<String> {
        let mut flags = vec![format!("--durability={}", self.mode)];
        if let Some(shared) = &self.shared_memory_dir {
            flags.push(format!("--memory-dir={}", shared.path().join(id.to_string()).display()));
        }
        flags
    }
}

/// Whether this machine supports `ring` mode.
pub fn has_shared_memory() -> bool {
    Path::new(SHARED_MEMORY).is_dir()
}

impl Cluster {
    /// Sets all members' durability mode. Call it before the first start.
    ///
    /// # Errors
    /// Fails if a directory cannot be created in shared memory.
    pub fn set_durability(&mut self, mode: Durability) -> Checked<()> {
        let shared = match mode {
            Durability::Ring => Some(TempDir::with_prefix_in("plumeria-lab-", SHARED_MEMORY)?),
            _ => None,
        };
        self.storage = StorageSettings { mode, shared_memory_dir: shared };
        Ok(())
    }

    /// Sets all members' log size in MiB. Call it before the first start.
    pub fn set_log_mib(&mut self, log_mib: u64) {
        self.launcher.log_mib = log_mib;
    }

    /// The members' durability mode.
    pub fn durability(&self) -> Durability {
        self.storage.mode
    }

    /// In `ring` mode, waits until every running member has a mirror.
    ///
    /// # Errors
    /// Fails if this takes too long.
    pub async fn await_mirrors(&self) -> Checked<()> {
        let live = self.live();
        let guard = |id: &u64| live.iter().rev().find(|other| *other < id).or(live.last());
        let deadline = Instant::now() + DEADLINE;
        loop {
            let statuses = self.statuses().await;
            let is_guarded = |id: &u64| {
                let said = statuses.get(id).map(|status| status.durability.as_str()).unwrap_or_default();
                guard(id).is_some_and(|guard| said.ends_with(&format!("guarded by member {guard}")))
            };
            if live.iter().all(is_guarded) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let said: Vec<_> = statuses.values().map(|status| &status.durability).collect();
                return wrong(format!("within {DEADLINE:?} not all of {live:?} had a mirror: {said:?}"));
            }
            sleep(POLL).await;
        }
    }

    /// Removes the memory of a dead member's host.
    ///
    /// # Errors
    /// Fails if it cannot be removed.
    pub fn wipe_memory(&self, id: u64) -> Checked<()> {
        match &self.storage.shared_memory_dir {
            Some(shared) => remove(&shared.path().join(id.to_string())),
            None => Ok(()),
        }
    }
}
