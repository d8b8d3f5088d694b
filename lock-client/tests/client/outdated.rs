//! Members whose version is too old for this client.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_client::{LockClient, Mode};
use test_cluster::fake::Cluster;
use test_cluster::wait::with_deadline;

const HOUR: Duration = Duration::from_secs(3600);

fn outdated_cluster(members: usize) -> Cluster {
    let cluster = Cluster::start(members);
    cluster.control.is_first_version.store(true, Ordering::SeqCst);
    cluster
}

#[tokio::test]
async fn an_outdated_cluster_is_reported_long_before_the_connect_timeout() {
    let cluster = outdated_cluster(3);
    let builder = || LockClient::builder(cluster.addresses()).connect_timeout(HOUR);
    let of_session = with_deadline("the error", builder().connect()).await.expect_err("too old");
    let of_operator = with_deadline("the error", builder().connect_operator()).await.expect_err("too old");
    for error in [of_session, of_operator] {
        assert!(!error.is_outage() && error.to_string().contains("upgrade"), "{error}");
    }
}

#[tokio::test]
async fn one_outdated_member_neither_stops_a_client_nor_hides_an_outage() {
    let old = outdated_cluster(1);
    let new = Cluster::start(2);
    let builder = || LockClient::builder([old.addresses(), new.addresses()].concat());
    let client = builder().connect().await.expect("the other members serve");
    drop(with_deadline("the lock", client.acquire("l", Mode::Exclusive)).await.expect("the lock"));

    new.control.kill(0);
    new.control.kill(1);
    let error = builder().connect_timeout(Duration::from_secs(2)).connect().await.expect_err("no member serves");
    assert!(error.is_outage(), "{error}");
}
