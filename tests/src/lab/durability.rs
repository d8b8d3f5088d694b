//! Durability modes of a cluster in the lab, and what a crash leaves.
//!
//! In the mode `ring`, a directory in shared memory stands for the memory of a member's host. It
//! survives the end of the process. [`Cluster::forget`] removes it, as the crash of a host would.

use std::path::Path;

use rsm::Durability;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, DEADLINE, POLL, remove};
use super::failure::{Checked, wrong};

pub(super) const SHARED_MEMORY: &str = "/dev/shm";

/// Settings of all members.
#[derive(Debug, Default)]
pub(super) struct StorageSettings {
    mode: Durability,
    /// Directory in shared memory, for the mode `ring`.
    shared: Option<TempDir>,
}

impl StorageSettings {
    /// Flags for a member's command line.
    pub(super) fn flags(&self, id: u64) -> Vec<String> {
        let mut flags = vec![format!("--durability={}", self.mode)];
        if let Some(shared) = &self.shared {
            flags.push(format!("--memory-dir={}", shared.path().join(id.to_string()).display()));
        }
        flags
    }
}

/// Whether the mode `ring` is possible on this machine.
pub fn has_shared_memory() -> bool {
    Path::new(SHARED_MEMORY).is_dir()
}

impl Cluster {
    /// Sets the mode of all members, before the first start.
    ///
    /// # Errors
    /// The system refuses a directory in shared memory.
    pub fn set_durability(&mut self, mode: Durability) -> Checked<()> {
        let shared = match mode {
            Durability::Ring => Some(TempDir::with_prefix_in("plumeria-lab-", SHARED_MEMORY)?),
            _ => None,
        };
        self.storage = StorageSettings { mode, shared };
        Ok(())
    }

    /// Sets the log size of all members in MiB, before the first start.
    pub fn set_log_mib(&mut self, log_mib: u64) {
        self.launcher.log_mib = log_mib;
    }

    /// Mode of all members.
    pub fn durability(&self) -> Durability {
        self.storage.mode
    }

    /// In the mode `ring`, waits until each running member has a mirror.
    ///
    /// # Errors
    /// It takes too long.
    pub async fn await_guards(&self) -> Checked<()> {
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
    /// The system does not allow it.
    pub fn forget(&self, id: u64) -> Checked<()> {
        match &self.storage.shared {
            Some(shared) => remove(&shared.path().join(id.to_string())),
            None => Ok(()),
        }
    }
}
