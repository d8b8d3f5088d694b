//! The lock services, and what the benchmark needs from each.

mod etcd;
mod plumeria;
mod postgres;
mod valkey;
mod zookeeper;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;

pub(crate) use etcd::Etcd;
pub(crate) use plumeria::{Caching, Permits, Plumeria, Releasing};
pub(crate) use postgres::Postgres;
pub(crate) use valkey::Valkey;
pub(crate) use zookeeper::ZooKeeper;

use crate::cluster::Site;

/// A lock service that runs on one or several members.
pub(crate) trait System: Sync {
    /// Its client.
    type Client: Client;

    /// Signal that ends a member at once and leaves nothing outside its data directory.
    const END: Signal = Signal::KILL;

    /// Length of the warm-up before the single steps, in measurements.
    const WARM_UP: u32 = 1;

    /// The command that starts a member. Members are numbered from 1.
    fn command(&self, site: &Site, member: u16) -> Result<Command>;
}

/// Acquires and releases locks. It belongs to the runtime in which it connected.
pub(crate) trait Locker: Sized {
    /// A held lock.
    type Guard;

    /// Opens a session at these members.
    async fn connect(endpoints: &[String]) -> Result<Self>;

    /// A locker for one more task of the same program. The locks of the two exclude each other.
    async fn for_task(&self, endpoints: &[String]) -> Result<Self> {
        Self::connect(endpoints).await
    }

    /// Acquires the lock, and waits without a limit.
    async fn acquire(&self, name: &str) -> Result<Self::Guard>;

    /// Ends the use of the lock. Other clients can then acquire it.
    async fn release(&self, guard: Self::Guard) -> Result<()>;

    /// Gives back the cached locks, so that they do not disturb the next measurement.
    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

/// The locker that also knows the members of its service.
pub(crate) trait Client: Locker {
    /// Time after which the benchmark repeats a request that got no answer. `None` if it never does.
    const REPEAT_AFTER: Option<Duration> = None;

    /// Holds the lock until the session ends.
    fn keep(&self, _guard: Self::Guard) {}

    /// Whether the member leads the others. `None` if it does not serve.
    async fn leads(endpoint: &str) -> Option<bool>;

    /// The leader, or the first member if none of these leads.
    async fn leader_of(endpoints: &[String]) -> Result<&String> {
        for endpoint in endpoints {
            if Self::leads(endpoint).await == Some(true) {
                return Ok(endpoint);
            }
        }
        endpoints.first().context("no member")
    }
}
