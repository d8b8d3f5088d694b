//! Locks without explicit caching: when they are released, and which tokens their acquisitions get.

use std::time::Duration;

use lock_client::Mode::{Exclusive, Shared};
use lock_client::{CacheMode, FencedStore, LockClient, LockGuard};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

/// With this lease, only a release can free a lock during a test.
async fn connect(cluster: &Cluster, cache_mode: CacheMode) -> LockClient {
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(600));
    with_deadline("a session", builder.connect()).await.expect("the cluster runs").with_cache_mode(cache_mode)
}

async fn take(client: &LockClient) -> LockGuard {
    with_deadline("the lock", client.acquire("l", Exclusive)).await.expect("the lock")
}

/// Uses the lock until it stays cached.
async fn make_hot(client: &LockClient) {
    for _ in 0..10_000 {
        drop(take(client).await);
        if client.acquire_if_cached("l", Exclusive).is_some() {
            return;
        }
    }
    panic!("the lock does not become hot");
}

#[tokio::test]
async fn c1_a_lock_acquired_ten_times_has_no_holder_after_each_release() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, CacheMode::Hot).await;
    let other = connect(&cluster, CacheMode::Hot).await;
    for _ in 0..10 {
        drop(take(&client).await);
        until("the release", || cluster.control.holders("l") == 0).await;
    }
    assert!(other.inspect("l").await.expect("an answer").holders.is_empty());
    client.abandon();
    assert!(other.try_acquire("l", Exclusive).await.expect("an answer").is_some(), "the next task is skipped");
}

#[tokio::test]
async fn c1_a_hot_lock_is_cached_and_is_released_once_idle() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, CacheMode::Hot).await;
    make_hot(&client).await;
    until("the release", || cluster.control.holders("l") == 0).await;
}

#[tokio::test]
async fn c3_a_late_write_is_rejected_after_the_same_clients_next_acquisition() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, CacheMode::Hot).await;
    make_hot(&client).await;
    let store = FencedStore::new(0);
    let late = take(&client).await.token();
    for value in 1..=3 {
        store.write(take(&client).await.token(), |stored| *stored = value).expect("the token is the greatest");
    }
    assert!(store.write(late, |stored| *stored = 100).is_err());
}

#[tokio::test]
async fn c3_local_waiters_share_a_grant_only_until_its_token_is_read() {
    let cluster = Cluster::start(1);
    for cache_mode in [CacheMode::Hot, CacheMode::Never] {
        let client = connect(&cluster, cache_mode).await;
        let uses = (0..20).map(async |_| {
            let guard = take(&client).await;
            tokio::task::yield_now().await;
            guard.token()
        });
        let tokens = futures::future::join_all(uses).await;
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    }
    let client = connect(&cluster, CacheMode::Hot).await;
    let (first, second) = tokio::join!(async { take(&client).await.peek_token() }, take(&client));
    assert_eq!(first, second.peek_token());
}

#[tokio::test]
async fn c3_a_token_read_under_explicit_caching_is_not_reused_by_other_cache_modes() {
    let cluster = Cluster::start(1);
    let explicit = connect(&cluster, CacheMode::Explicit).await;
    let hot = explicit.with_cache_mode(CacheMode::Hot);
    let cached = take(&explicit).await.token();
    assert_eq!(take(&explicit).await.token(), cached);
    assert!(take(&hot).await.peek_token() > cached);

    let guard = take(&explicit).await;
    let read = guard.token();
    let (waiter, ()) = tokio::join!(take(&hot), async { drop(guard) });
    assert!(waiter.peek_token() > read);
}

#[tokio::test]
async fn c3_shared_acquisitions_overlap_after_one_has_read_the_token() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, CacheMode::Hot).await;
    let first = client.acquire("l", Shared).await.expect("the lock");
    let token = first.token();
    let second = with_deadline("the lock", client.acquire("l", Shared)).await.expect("the lock");
    assert!(second.token() == token && first.is_valid());
}
