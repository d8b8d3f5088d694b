//! A client stays with its cluster (C4).

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_client::Mode::Exclusive;
use lock_client::{Builder, ClusterIdentity, ConnectError, LockClient, SessionState};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

const LONG: Duration = Duration::from_secs(600);
const SHORT: Duration = Duration::from_secs(1);

async fn connect(builder: Builder) -> LockClient {
    with_deadline("a session", builder.connect()).await.expect("the cluster runs")
}

/// Waits until clients have dialled the cluster a few more times.
async fn wait_for_more_dials(cluster: &Cluster) {
    let before = cluster.control.hellos.load(SeqCst);
    until("further dials", || cluster.control.hellos.load(SeqCst) > before + 2).await;
}

#[tokio::test]
async fn c4_a_client_keeps_its_locks_while_another_cluster_runs_at_a_retired_address() {
    let own = Cluster::start(1);
    let foreign = Cluster::start(1);
    let builder = LockClient::builder([own.addresses(), foreign.addresses()].concat()).lease(LONG);
    let builder = builder.cluster(&ClusterIdentity::default());
    let client = connect(builder.clone()).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    own.control.kill(0);
    let second = async { builder.connect_timeout(LONG).connect().await.expect("a session") };
    let restart = async {
        wait_for_more_dials(&foreign).await;
        own.restart(0).await;
    };
    let (second, ()) = with_deadline("a session", async { tokio::join!(second, restart) }).await;

    assert!(second.try_acquire("l", Exclusive).await.expect("an answer").is_none(), "a second holder");
    until("the connection", || client.state() == SessionState::Connected).await;
    assert!(guard.is_valid());
    assert_eq!((foreign.control.callbacks_opened.load(SeqCst), foreign.control.op_count()), (0, 0));
}

#[tokio::test]
async fn c4_a_client_moves_to_a_replacement_cluster_once_its_lease_has_expired() {
    let own = Cluster::start(1);
    let log = Arc::new(Mutex::new(Vec::new()));
    let of_client = Arc::clone(&log);
    let builder = LockClient::builder(own.addresses()).lease(2 * SHORT).cluster(&ClusterIdentity::default());
    let builder = builder.on_state_change(move |change| of_client.lock().expect("no panic").push(change.clone()));
    let client = connect(builder.clone()).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    own.control.kill(0);
    let new = Cluster::start_at(own.addresses());

    // A client rejects a cluster with lower tokens. Each session raises the token counter.
    while connect(LockClient::builder(new.addresses())).await.session().0 <= guard.token().0 {}
    let next = connect(builder).await;
    assert!(!guard.is_valid(), "it has moved during its lease");
    drop(next.acquire("l", Exclusive).await.expect("the lock"));
    assert_eq!(new.control.holders("l"), 1);
    until("the loss of the session", || client.state() == SessionState::Lost).await;
    let has_moved =
        || log.lock().expect("no panic").iter().any(|change| change.message.contains("switched to cluster"));
    until("the line in the log", has_moved).await;
}

#[tokio::test]
async fn c4_a_client_without_a_lease_does_not_move_to_a_cluster_at_only_half_of_its_endpoints() {
    let own = Cluster::start(1);
    let foreign = Cluster::start(1);
    let builder = LockClient::builder([own.addresses(), foreign.addresses()].concat()).lease(SHORT);
    let client = connect(builder).await;
    own.control.kill(0);
    until("the end of the lease", || client.state() == SessionState::Suspended).await;
    wait_for_more_dials(&foreign).await;
    own.restart(0).await;
    until("the session resumes", || client.state() == SessionState::Connected).await;
    assert_eq!(foreign.control.callbacks_opened.load(SeqCst), 0);
}

/// The open request is sent with the hello, so a member that joins a cluster right after its welcome can accept it.
#[tokio::test]
async fn c4_a_client_uses_no_session_of_a_member_whose_welcome_names_no_cluster() {
    let cluster = Cluster::start(1);
    cluster.control.cluster.store(0, SeqCst);
    let connected = LockClient::builder(cluster.addresses()).connect_timeout(SHORT).connect().await;
    assert_matches!(&connected, Err(error @ ConnectError::NoPrimary { .. }) if error.to_string().contains("not joined"));
    assert_eq!(cluster.control.callbacks_opened.load(SeqCst), 0);
}
