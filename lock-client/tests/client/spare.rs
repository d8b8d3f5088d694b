//! A client's spare connections (L32).

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use lock_client::LockClient;
use lock_client::Mode::Exclusive;
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

#[tokio::test]
async fn l32_spare_connections_avoid_dials_during_failovers() {
    let cluster = Cluster::start(3);
    let control = &cluster.control;
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(5));
    let client = with_deadline("a session", builder.connect()).await.expect("the cluster runs");
    until("the spare connections", || control.hellos.load(SeqCst) >= 3).await;
    drop(with_deadline("a lock", client.acquire("before", Exclusive)).await.expect("the lock"));

    for (primary, name) in [(1, "second"), (0, "first again")] {
        control.set_primary(primary);
        drop(with_deadline("a lock", client.acquire(name, Exclusive)).await.expect("the lock"));
    }
    control.set_primary(2);
    control.kill(0);
    drop(with_deadline("a lock", client.acquire("third", Exclusive)).await.expect("the lock"));
    assert_eq!(control.hellos.load(SeqCst), 3);
}
