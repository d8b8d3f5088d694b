//! Tasks that use the `plumeria` and `rslock` crates.

use std::time::Duration;

use anyhow::Result;
use rslock::LockManager;

use crate::Task;

const LEASE: Duration = Duration::from_secs(15);

/// Names that no other task uses.
pub(crate) struct Names {
    prefix: String,
    used: u64,
}

impl Names {
    pub(crate) fn new(task: u32) -> Names {
        Names { prefix: format!("bench/{}-{task}", std::process::id()), used: 0 }
    }

    fn unused(&mut self) -> String {
        self.used += 1;
        format!("{}-{}", self.prefix, self.used)
    }
}

pub(crate) struct Library<Client> {
    pub(crate) client: Client,
    pub(crate) names: Names,
}

impl Task for Library<plumeria::Client> {
    async fn step(&mut self) -> Result<()> {
        drop(self.client.lock(self.names.unused().as_str()).await?);
        Ok(())
    }
}

impl Task for Library<LockManager> {
    async fn step(&mut self) -> Result<()> {
        let lock = self.client.lock(self.names.unused().as_str(), LEASE).await?;
        self.client.unlock(&lock).await;
        Ok(())
    }
}

pub(crate) struct Cached(pub(crate) plumeria::Client);

impl Task for Cached {
    async fn step(&mut self) -> Result<()> {
        for _ in 0..1000 {
            drop(self.0.lock("bench/same").await?);
        }
        Ok(())
    }
}
