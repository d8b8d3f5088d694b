//! A close that waits for running work (C5).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_client::Mode::Exclusive;
use lock_client::{AcquireError, LockClient, Loss, SessionState};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

/// A client, and the locks that its revoke hook was called for.
async fn connect(cluster: &Cluster) -> (LockClient, impl Fn() -> Vec<String>) {
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(600));
    let client = with_deadline("a session", builder.connect()).await.expect("the cluster runs");
    let flushed = Arc::new(Mutex::new(Vec::new()));
    let of_hook = Arc::clone(&flushed);
    client.on_revoke(move |revocation| {
        of_hook.lock().expect("no panic").push(revocation.name.to_string());
        async { Ok(()) }
    });
    (client, move || flushed.lock().expect("no panic").clone())
}

#[tokio::test]
async fn c5_a_lock_is_neither_flushed_nor_passed_on_before_its_work_has_stopped() {
    let cluster = Cluster::start(1);
    let (client, flushed) = connect(&cluster).await;
    let (other, _) = connect(&cluster).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    let (waiter, ()) = tokio::join!(client.acquire("l", Exclusive), async { client.begin_close() });
    assert_eq!((waiter.err(), guard.loss()), (Some(AcquireError::Closed), Some(Loss::Closed)));
    assert!(other.try_acquire("l", Exclusive).await.expect("an answer").is_none());
    assert!(flushed().is_empty());

    drop(guard);
    with_deadline("the close", client.close()).await.expect("a clean close");
    assert_eq!(flushed(), ["l"]);
    // The other client holds the lock until the cancel for its try-acquire arrives.
    until("the lock is free", || cluster.control.holders("l") == 0).await;
}

#[tokio::test]
async fn c5_locks_and_permits_that_stay_in_use_are_left_as_after_a_crash() {
    let cluster = Cluster::start(1);
    let (client, flushed) = connect(&cluster).await;
    let (other, _) = connect(&cluster).await;
    drop(client.acquire("idle", Exclusive).await.expect("the lock"));
    let guard = client.acquire("busy", Exclusive).await.expect("the lock");
    let permit = client.semaphore("s", 1).expect("a semaphore").acquire().await.expect("a permit");
    with_deadline("the close", client.close_unused()).await.expect("the idle lock is released");
    assert_eq!((client.state(), permit.loss()), (SessionState::Closed, Some(Loss::Closed)));
    drop((guard, permit));

    assert!(other.try_acquire("busy", Exclusive).await.expect("an answer").is_none());
    assert!(other.semaphore("s", 1).expect("a semaphore").try_acquire().await.expect("an answer").is_none());
    assert_eq!((flushed(), cluster.control.holders("idle")), (vec!["idle".to_owned()], 0));
}

#[tokio::test]
async fn c5_close_ends_the_session_if_no_lock_is_in_use_or_the_guards_are_manual() {
    let cluster = Cluster::start(1);
    let (client, flushed) = connect(&cluster).await;
    let _manual = client.acquire("bare", Exclusive).await.expect("the lock");
    client.begin_close();
    with_deadline("the close", client.close()).await.expect("a clean close");
    assert_eq!((flushed().len(), cluster.control.holders("bare")), (1, 0));

    let (client, flushed) = connect(&cluster).await;
    drop(client.acquire("idle", Exclusive).await.expect("the lock"));
    with_deadline("the close", client.close_unused()).await.expect("a clean close");
    until("both sessions are closed", || cluster.control.closes.load(std::sync::atomic::Ordering::SeqCst) == 2).await;
    assert_eq!(flushed().len(), 1);
}
