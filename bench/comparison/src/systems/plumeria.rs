//! Plumeria, with the server and the client that ship.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use lock_client::{LockClient, LockGuard, Mode, Permit, Role, Semaphore, member_status};

use crate::cluster::{Site, guarded};
use crate::systems::{Client, Locker, System};

/// Longer than any measurement.
const LEASE: Duration = Duration::from_secs(60);

/// Default size of the cache, and default time for which it keeps an idle lock.
const CACHE: (usize, Duration) = (100_000, Duration::from_secs(3600));
/// Limit of the semaphore. The tasks never reach it.
const PERMITS: u32 = 1000;

/// The lock server.
#[derive(Clone, Debug)]
pub(crate) struct Plumeria {
    pub(crate) server: PathBuf,
}

impl System for Plumeria {
    type Client = Caching;

    fn command(&self, site: &Site, member: u16) -> Result<Command> {
        let list: Vec<String> = site.members().map(|member| format!("{member}={}", site.client(member))).collect();
        let mut command = guarded(&self.server);
        command
            .arg(format!("--id={member}"))
            .arg(format!("--cluster={}", list.join(",")))
            .arg(format!("--data-dir={}", site.data(member).display()))
            .arg("--allow-volatile");
        Ok(command)
    }
}

/// The client with its default settings, which decides itself which locks it caches.
impl Locker for LockClient {
    type Guard = LockGuard;

    async fn connect(endpoints: &[String]) -> Result<Self> {
        Ok(LockClient::builder(endpoints).lease(LEASE).connect().await?)
    }

    async fn for_task(&self, _: &[String]) -> Result<Self> {
        Ok(self.clone())
    }

    async fn acquire(&self, name: &str) -> Result<LockGuard> {
        Ok(self.acquire(name, Mode::Exclusive).await?)
    }

    async fn release(&self, guard: LockGuard) -> Result<()> {
        drop(guard);
        // Acquiring a cached lock never waits, but the other tasks and the client's own thread need
        // a pause between two acquires.
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(self.close().await?)
    }
}

/// A client that always caches if `CACHES`, and otherwise calls `release()` on each guard.
#[derive(Clone, Debug)]
pub(crate) struct Fixed<const CACHES: bool>(pub(crate) LockClient);

pub(crate) type Caching = Fixed<true>;
pub(crate) type Releasing = Fixed<false>;

impl<const CACHES: bool> Locker for Fixed<CACHES> {
    type Guard = LockGuard;

    async fn connect(endpoints: &[String]) -> Result<Self> {
        Ok(Fixed(LockClient::builder(endpoints).lease(LEASE).cache(CACHE.0, CACHE.1).connect().await?))
    }

    async fn for_task(&self, _: &[String]) -> Result<Self> {
        Ok(self.clone())
    }

    async fn acquire(&self, name: &str) -> Result<LockGuard> {
        Locker::acquire(&self.0, name).await
    }

    async fn release(&self, guard: LockGuard) -> Result<()> {
        if CACHES {
            drop(guard);
        } else {
            guard.release();
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Locker::close(&self.0).await
    }
}

/// It keeps a lock by caching it.
impl Client for Caching {
    async fn leads(endpoint: &str) -> Option<bool> {
        let status = member_status(endpoint, None).await.ok()?;
        (status.serving && matches!(status.role, Role::Primary | Role::Backup)).then_some(status.role == Role::Primary)
    }
}

/// A client that takes a permit of one semaphore in the place of each lock.
#[derive(Clone)]
pub(crate) struct Permits(LockClient, Semaphore);

impl Locker for Permits {
    type Guard = Permit;

    async fn connect(endpoints: &[String]) -> Result<Self> {
        let client = LockClient::connect(endpoints).await?;
        let semaphore = client.semaphore("permits", PERMITS)?;
        Ok(Permits(client, semaphore))
    }

    async fn for_task(&self, _: &[String]) -> Result<Self> {
        Ok(self.clone())
    }

    async fn acquire(&self, _: &str) -> Result<Permit> {
        Ok(self.1.acquire().await?)
    }

    async fn release(&self, permit: Permit) -> Result<()> {
        drop(permit);
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Locker::close(&self.0).await
    }
}
