//! The spare connection of a client in a large cluster (L32).

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use lock_client::LockClient;
use lock_client::Mode::Exclusive;
use test_cluster::fake::Cluster;
use test_cluster::wait::{soon, until};

#[tokio::test]
async fn l32_a_spare_connection_is_replaced_when_it_ends_and_saves_the_dial_of_a_failover() {
    let cluster = Cluster::start(3);
    let control = &cluster.control;
    control.spread_ms.store(500, SeqCst);
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(5));
    let client = soon("a session", builder.connect()).await.expect("the cluster runs");
    until("the spare connection", || control.hellos.load(SeqCst) >= 2).await;
    control.kill(1);
    let hellos = control.hellos.load(SeqCst);
    cluster.restart(1).await;
    until("the next spare connection", || control.hellos.load(SeqCst) > hellos).await;
    drop(soon("a lock", client.acquire("before", Exclusive)).await.expect("the lock"));

    // Without the third member, no further spare connection can raise the count.
    control.kill(2);
    let hellos = control.hellos.load(SeqCst);
    control.set_primary(1);
    control.kill(0);
    drop(soon("a lock", client.acquire("after", Exclusive)).await.expect("the lock"));
    assert_eq!(control.hellos.load(SeqCst), hellos);
}
