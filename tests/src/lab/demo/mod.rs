//! Short runs that print each step, so that you can watch one part of the design in action.
//!
//! Each demo checks what it prints, and returns an error if the actual behaviour differs. `tests/scripts/demo` builds
//! and runs them.

mod caching;
mod failover;
mod recovery;

use std::time::Duration;

use lock_client::{LockClient, LockGuard, Mode};
use tokio::time::{Instant, sleep};

pub use self::caching::caching;
pub use self::failover::failover;
pub use self::recovery::recovery;
use super::cluster::{Cluster, DEADLINE, POLL};
use super::failure::{Checked, wrong};

/// Longer than any step of a demo, so that no session expires on a busy machine.
const LEASE: Duration = Duration::from_secs(60);
const LOCK: &str = "orders/42";
/// The build type, which is printed with all timings.
const BUILD: &str = if cfg!(debug_assertions) { "debug build" } else { "release build" };

/// Starts all members, and returns once they are active.
async fn start(cluster: &mut Cluster) -> Checked<super::AgreedView> {
    for id in cluster.listed().clone() {
        cluster.launch(id)?;
    }
    cluster.agree_on_any_view().await
}

async fn connect(cluster: &Cluster, name: &str) -> Checked<LockClient> {
    super::storm::connect(&cluster.endpoints(), name, LEASE).await
}

async fn acquire(client: &LockClient, name: &str) -> Checked<LockGuard> {
    Ok(client.acquire_timeout(name, Mode::Exclusive, DEADLINE).await?)
}

/// Checks that the primary lists `holder` as the only holder of the guard's lock, with the guard's token.
async fn expect_holder(holder: &LockClient, guard: &LockGuard) -> Checked<()> {
    let name = guard.name();
    let token = guard.token();
    let entry = holder.inspect(name.as_str()).await?;
    match &entry.holders[..] {
        [only] if only.session == holder.session() && only.token == token && guard.is_valid() => Ok(()),
        _ => wrong(format!("{name} should still be held with token {token}, but the primary reports {entry:?}")),
    }
}

/// Waits until a member's counter has reached `at_least`, and returns its value.
async fn await_counter(cluster: &Cluster, id: u64, name: &str, at_least: u64) -> Checked<u64> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let page = cluster.metrics(id)?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        match value {
            Some(value) if value >= at_least => return Ok(value),
            _ if Instant::now() > deadline => {
                return wrong(format!("{name} of member {id} should reach {at_least}, but is {value:?}"));
            }
            _ => sleep(POLL).await,
        }
    }
}
