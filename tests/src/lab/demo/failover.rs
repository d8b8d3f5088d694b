//! The primary is killed while a client holds a lock.

use std::path::Path;

use lock_client::Mode;
use tokio::time::Instant;

use super::{BUILD, LOCK, acquire, connect, expect_holder, start};
use crate::lab::{Checked, Cluster, StopSignal, views, wrong};

/// Demonstrates a view change, across which a lock keeps its holder and its token.
///
/// # Errors
/// Fails if the survivors do not agree on a new view, or if the lock does not survive.
pub async fn failover(server: &Path) -> Checked<()> {
    let mut cluster = Cluster::new(server, Cluster::loopback(3)?)?;
    cluster.tolerate_silence();
    let old = start(&mut cluster).await?;
    println!("Three servers are running. Timings are from a {BUILD}.\n");
    print_views(&cluster).await;
    let alice = connect(&cluster, "alice").await?;
    let bob = connect(&cluster, "bob").await?;
    let held = acquire(&alice, LOCK).await?;
    let token = held.token();
    println!("alice:    holds {LOCK} with token {token}");

    println!("\nKilling member {} with SIGKILL.", old.primary);
    let killed_at = Instant::now();
    cluster.stop(old.primary, StopSignal::Kill).await?;
    drop(acquire(&bob, "another lock").await?);
    let outage = killed_at.elapsed();
    let next_view = views(old.view + 1..=u64::MAX, cluster.live());
    let new = cluster.agree_on_state(&next_view).await?;
    println!("Paxos has decided view {}, and both survivors have the same state.", new.view);
    print_views(&cluster).await;
    println!("bob:      was granted another lock {outage:.1?} after the kill");

    expect_holder(&alice, &held).await?;
    println!("alice:    still holds {LOCK} with token {token}, according to the new primary");
    if bob.try_acquire(LOCK, Mode::Exclusive).await?.is_some() {
        return wrong(format!("bob got {LOCK} while alice held it"));
    }
    println!("bob:      tries to acquire {LOCK}, and is rejected");
    drop(held);
    let next_token = acquire(&bob, LOCK).await?.token();
    if next_token <= token {
        return wrong(format!("bob got token {next_token}, which is not greater than alice's {token}"));
    }
    println!("bob:      gets it once alice has released it, with the greater token {next_token}");

    println!("\nRestarting member {}.", old.primary);
    cluster.launch(old.primary)?;
    cluster.agree_on_state(&next_view).await?;
    print_views(&cluster).await;
    Ok(())
}

/// Prints what each running member says about its view.
async fn print_views(cluster: &Cluster) {
    for (id, status) in cluster.statuses().await {
        if let Some(view) = status.view {
            let role = if view.primary == id { "primary" } else { "backup" };
            println!("member {id}: {role} in view {}, has executed op {}", view.id, status.applied_op);
        }
    }
}
