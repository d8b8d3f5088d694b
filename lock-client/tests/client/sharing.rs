//! A client's connection, to members running this version or the first one.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use lock_client::Mode::Exclusive;
use lock_client::{AcquireError, Builder, LockClient};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

/// With this lease, no keep-alive brings a revoke in time.
const LONG: Duration = Duration::from_secs(600);

async fn connect(builder: Builder) -> LockClient {
    with_deadline("a session", builder.connect()).await.expect("the cluster runs")
}

fn builder(cluster: &Cluster, lease: Duration) -> Builder {
    LockClient::builder(cluster.addresses()).lease(lease)
}

async fn assert_acquires(client: &LockClient, name: &str) {
    drop(with_deadline(name, client.acquire(name, Exclusive)).await.expect("the lock"));
}

#[tokio::test]
async fn hundreds_of_sessions_use_one_connection_and_exclude_each_other() {
    let cluster = Cluster::start(1);
    let first = connect(builder(&cluster, LONG)).await;
    let mut clients = Vec::new();
    while clients.len() < 300 {
        let shared = (0..20).map(|_| connect(builder(&cluster, LONG).share_connection(&first)));
        clients.extend(futures::future::join_all(shared).await);
    }
    let guard = first.acquire("l", Exclusive).await.expect("the lock");
    assert!(clients[0].try_acquire("l", Exclusive).await.expect("an answer").is_none());
    drop(guard);
    let last_token = std::sync::Mutex::new((0, false));
    let uses = clients.iter().map(async |client| {
        let guard = client.acquire("l", Exclusive).await.expect("the lock");
        let set = |is_used| std::mem::replace(&mut *last_token.lock().expect("no panic"), (guard.token().0, is_used));
        let (before, is_used) = set(true);
        assert!(!is_used && before < guard.token().0, "{guard:?} after {before}");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(set(false), (guard.token().0, true));
    });
    let mut uses: FuturesUnordered<_> = uses.collect();
    while with_deadline("the next use", uses.next()).await.is_some() {}
    // If the member is slow, the clerk dials again, but for all sessions together.
    assert!(cluster.control.hellos.load(SeqCst) <= 30);
    // Otherwise, dropping each client would wait for the member.
    for client in &clients {
        client.abandon();
    }
}

#[tokio::test]
async fn a_shared_connection_outlives_its_first_session_and_reopens_after_its_last() {
    let cluster = Cluster::start(1);
    let first = connect(builder(&cluster, LONG)).await;
    let share = || LockClient::builder([""; 0]).share_connection(&first);
    let second = connect(share()).await;
    first.close().await.expect("a clean close");
    assert_eq!(first.acquire("l", Exclusive).await.expect_err("it is closed"), AcquireError::Closed);
    assert_acquires(&second, "l").await;
    drop(second);
    for _ in 0..20 {
        assert_acquires(&connect(share()).await, "l").await;
    }
}

#[tokio::test]
async fn all_sessions_of_a_connection_get_their_revokes_after_a_failover() {
    let cluster = Cluster::start(2);
    let first = connect(builder(&cluster, LONG)).await;
    let second = connect(builder(&cluster, LONG).share_connection(&first)).await;
    assert_acquires(&first, "first").await;
    assert_acquires(&second, "second").await;
    cluster.control.set_primary(1);
    cluster.control.kill(0);
    let third = connect(builder(&cluster, LONG).share_connection(&first)).await;
    assert_acquires(&third, "first").await;
    assert_acquires(&third, "second").await;
}

#[tokio::test]
async fn a_session_that_ended_during_a_failover_is_lost() {
    let cluster = Cluster::start(2);
    let client = connect(builder(&cluster, LONG)).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    cluster.control.expire_all();
    cluster.control.set_primary(1);
    cluster.control.kill(0);
    with_deadline("the loss", guard.lost()).await;
}

#[tokio::test]
async fn l16_a_session_without_notices_is_attached_again() {
    let cluster = Cluster::start(1);
    let lease = Duration::from_secs(2);
    let one = connect(builder(&cluster, lease)).await;
    let two = connect(builder(&cluster, lease)).await;
    assert_acquires(&one, "l").await;
    assert_acquires(&two, "other").await;
    cluster.control.mute_callbacks.store(true, SeqCst);
    let opened = cluster.control.callbacks_opened.load(SeqCst);
    // The grant notice is lost too, so the client asks again about its queued locks.
    assert_acquires(&two, "l").await;
    until("it is attached again", || cluster.control.callbacks_opened.load(SeqCst) > opened).await;
}

#[tokio::test]
async fn an_explicitly_cached_lock_stays_cached_while_other_locks_move() {
    let cluster = Cluster::start(1);
    let one = connect(builder(&cluster, LONG)).await;
    let two = connect(builder(&cluster, LONG).no_cache()).await;
    for round in 0..30 {
        let name = format!("moves/{round}");
        assert_acquires(&one, &name).await;
        assert_acquires(&two, &name).await;
        assert!(two.lock(&name).expect("a name").acquire_cached(Exclusive).is_none());
    }
    for round in 0..5 {
        let name = format!("pinned/{round}");
        assert!(one.lock(&name).expect("a name").acquire_cached(Exclusive).is_none());
        assert_acquires(&one, &name).await;
        assert!(one.lock(&name).expect("a name").acquire_cached(Exclusive).is_some());
    }
}
