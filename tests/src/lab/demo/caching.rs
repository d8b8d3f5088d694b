//! One grant serves many acquisitions, until a second client wants the lock.

use std::path::Path;

use lock_client::{FencingToken, LockClient};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{BUILD, LOCK, acquire, await_counter, connect, start};
use crate::lab::{Checked, Cluster, wrong};

const CACHED_ACQUISITIONS: u32 = 10_000;
const GRANTS_AT_ONCE: &str = r#"plumeria_grants_total{how="at_once"}"#;
const GRANTS_FROM_QUEUE: &str = r#"plumeria_grants_total{how="queued"}"#;
const REVOKES: &str = "plumeria_revokes_total";
const NOTICES_DELIVERED: &str = r#"plumeria_callbacks_total{result="acknowledged"}"#;

/// Shows the client's cache, the revoker, the releaser and the retryer.
///
/// # Errors
/// Fails if one of them does not do its part.
pub async fn caching(server: &Path) -> Checked<()> {
    let mut cluster = Cluster::new(server, Cluster::loopback(3)?)?;
    cluster.tolerate_silence();
    let primary = start(&mut cluster).await?.primary;
    println!("Three servers are running, and member {primary} is the primary. Timings are from a {BUILD}.\n");
    let alice = connect(&cluster, "alice").await?;
    let bob = connect(&cluster, "bob").await?;
    let (report_revoke, mut revokes) = mpsc::unbounded_channel();
    alice.on_revoke(move |revocation| {
        // The receiver is gone only when the demo is over.
        drop(report_revoke.send(revocation));
        async { Ok(()) }
    });

    let cached_token = acquire_repeatedly(&alice).await?;
    let grants = await_counter(&cluster, primary, GRANTS_AT_ONCE, 1).await?;
    if grants != 1 {
        return wrong(format!("the primary made {grants} grants for a lock that should have been cached"));
    }
    println!("primary:  has made {grants} grant in total\n");

    println!("bob:      asks for {LOCK}, which alice has cached but is not using");
    let began = Instant::now();
    let token = acquire(&bob, LOCK).await?.token();
    let waited = began.elapsed();

    let sent = await_counter(&cluster, primary, REVOKES, 1).await?;
    println!("revoker:  asks alice to give the lock back ({REVOKES} = {sent})");
    if !revokes.try_recv().is_ok_and(|revocation| revocation.token == cached_token) {
        return wrong("bob got the lock before alice's revoke hook had run");
    }
    println!("releaser: runs alice's revoke hook, then releases the lock");

    // A waiter eventually polls for its grant anyway, so only the second notice proves that the retryer works.
    await_counter(&cluster, primary, GRANTS_FROM_QUEUE, 1).await?;
    let notices = await_counter(&cluster, primary, NOTICES_DELIVERED, 2).await?;
    println!("retryer:  tells bob that the lock is his ({notices} notices delivered, including the revoke)");
    if token <= cached_token {
        return wrong(format!("bob got token {token}, which is not greater than alice's {cached_token}"));
    }
    println!("bob:      holds {LOCK} with the greater token {token}, after {waited:.1?}");
    Ok(())
}

/// Returns the token that all acquisitions shared.
async fn acquire_repeatedly(alice: &LockClient) -> Checked<FencingToken> {
    let began = Instant::now();
    let token = acquire(alice, LOCK).await?.token();
    println!("alice:    acquires {LOCK} from the cluster with token {token}, in {:.1?}", began.elapsed());

    let began = Instant::now();
    for _ in 0..CACHED_ACQUISITIONS {
        let again = acquire(alice, LOCK).await?.token();
        if again != token {
            return wrong(format!("the lock was not cached: its token changed from {token} to {again}"));
        }
    }
    let each = began.elapsed() / CACHED_ACQUISITIONS;
    println!("alice:    acquires it {CACHED_ACQUISITIONS} more times with the same token, in {each:.1?} each");
    Ok(token)
}
