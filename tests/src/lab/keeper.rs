//! A client that holds a lock throughout a scenario, and a new client that must not be granted it.
//!
//! Denying the lock only proves something if the service is running and knows the holder, so the lock is inspected
//! first. Once the first client releases the lock, the new client must be granted it with a higher token. The first
//! client merely caches a second lock, so a revoke must reach it.

use std::time::Duration;

use lock_client::{AcquireError, LockClient, LockGuard, Mode};

use super::cluster::{Cluster, DEADLINE};
use super::failure::{Checked, disturbed, wrong};
use super::storm::connect;

/// Longer than any outage in a scenario.
const LEASE: Duration = Duration::from_secs(60);
/// How long the new client tries to acquire the lock.
const TRY_TIMEOUT: Duration = Duration::from_millis(300);
const HELD: &str = "keeper/held";
const IDLE: &str = "keeper/idle";

/// The client that holds the locks.
#[derive(Debug)]
pub struct Keeper {
    client: LockClient,
    held: LockGuard,
    idle_token: u64,
    fresh_names: u64,
}

impl Keeper {
    /// Acquires both locks.
    ///
    /// # Errors
    /// Fails if the locks are not granted.
    pub async fn start(cluster: &Cluster) -> Checked<Keeper> {
        let client = connect(&cluster.endpoints(), "keeper", LEASE).await?;
        let held = client.acquire_timeout(HELD, Mode::Exclusive, DEADLINE).await?;
        let idle_token = client.acquire_timeout(IDLE, Mode::Exclusive, DEADLINE).await?.token().0;
        Ok(Keeper { client, held, idle_token, fresh_names: 0 })
    }

    /// Checks that the service executes a command.
    ///
    /// # Errors
    /// Fails if the service does not execute it.
    pub async fn is_served(&mut self) -> Checked<()> {
        let name = self.next_fresh_name();
        drop(self.client.acquire_timeout(name, Mode::Exclusive, DEADLINE).await?);
        Ok(())
    }

    /// Checks that the service executes no command for this long.
    ///
    /// # Errors
    /// Fails if the service executes a command.
    pub async fn check_unavailable(&mut self, timeout: Duration) -> Checked<()> {
        let name = self.next_fresh_name();
        match self.client.acquire_timeout(name, Mode::Exclusive, timeout).await {
            Err(AcquireError::Timeout { .. }) => Ok(()),
            Ok(guard) => wrong(format!("{} was granted without a majority", guard.name())),
            Err(error) => Err(error.into()),
        }
    }

    fn next_fresh_name(&mut self) -> String {
        self.fresh_names += 1;
        format!("keeper/errand/{}", self.fresh_names)
    }

    /// Checks that a new client cannot acquire the held lock.
    ///
    /// # Errors
    /// Fails if the new client acquires the lock, or if the service does not know the holder.
    pub async fn check_still_holds(&self, cluster: &Cluster) -> Checked<()> {
        let fresh = connect(&cluster.endpoints(), "fresh", LEASE).await?;
        self.check_excludes(&fresh).await?;
        Ok(fresh.close().await?)
    }

    async fn check_excludes(&self, fresh: &LockClient) -> Checked<()> {
        let entry = fresh.inspect(HELD).await?;
        let session = self.client.session();
        let token = self.held.token();
        if !self.held.is_valid() {
            return disturbed("the lease of the client that holds the locks ended");
        }
        if entry.holders.len() != 1 || entry.holders[0].session != session || entry.holders[0].token != token {
            return wrong(format!("{HELD} should be held by session {session} with token {token}: {entry:?}"));
        }
        match fresh.acquire_timeout(HELD, Mode::Exclusive, TRY_TIMEOUT).await {
            Err(AcquireError::Timeout { .. }) => Ok(()),
            Ok(guard) if self.held.is_valid() => {
                wrong(format!("{HELD} is held with token {token}, but a new client got it with {}", guard.token()))
            }
            Ok(_) => disturbed("the lease of the client that holds the locks ended"),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that a new client is granted neither lock while they are held, and both once they are released.
    ///
    /// # Errors
    /// Fails if the new client is granted a lock too early, or is not granted one after the release.
    pub async fn hand_over(self, cluster: &Cluster) -> Checked<()> {
        let fresh = connect(&cluster.endpoints(), "fresh", LEASE).await?;
        self.check_excludes(&fresh).await?;
        let Keeper { client, held, idle_token, .. } = self;
        let held_token = held.token().0;
        drop(held);
        for (name, before) in [(HELD, held_token), (IDLE, idle_token)] {
            let token = fresh.acquire_timeout(name, Mode::Exclusive, DEADLINE).await?.token().0;
            if token <= before {
                return wrong(format!("{name} was granted with token {token}, after one with {before}"));
            }
        }
        fresh.close().await?;
        Ok(client.close().await?)
    }
}
