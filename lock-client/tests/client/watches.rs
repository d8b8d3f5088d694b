//! Watches during an outage, and watches on a single lock.

use std::assert_matches;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use lock_client::{LockClient, Mode, QueryError, WatchEvent};
use test_cluster::fake::Cluster;
use test_cluster::wait::with_deadline;

#[tokio::test]
async fn a_watch_reports_when_silence_begins_at_lease_expiry_and_when_it_ends() {
    let cluster = Cluster::start(1);
    let client = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(2)).connect().await;
    let client = client.expect("the cluster runs");
    let mut watch = client.watch("leader");
    assert_matches!(with_deadline("the state", watch.next()).await, Ok(WatchEvent::State(_)));
    let guard = with_deadline("the lock", client.acquire("l", Mode::Shared)).await.expect("the lock");
    // The server still answers the watch, like a primary that is cut off from the other members.
    cluster.control.freeze.store(true, Ordering::SeqCst);
    {
        let mut next = std::pin::pin!(watch.next());
        assert!(next.as_mut().now_or_never().is_none());
        with_deadline("the end of the lease", guard.lost()).await;
        assert_eq!(tokio::time::timeout(Duration::from_secs(1), next).await, Ok(Ok(WatchEvent::Silent)));
    }
    cluster.control.freeze.store(false, Ordering::SeqCst);
    assert_eq!(with_deadline("the end of the silence", watch.next()).await, Ok(WatchEvent::Resumed));
    cluster.control.kill(0);
    assert_eq!(with_deadline("silence", watch.next()).await, Ok(WatchEvent::Silent));
    client.abandon();
    assert_eq!(with_deadline("the end", watch.next()).await, Err(QueryError::Closed));
}

#[tokio::test]
async fn an_exact_watch_shows_no_lock_with_a_longer_name() {
    let cluster = Cluster::start(1);
    let client = LockClient::builder(cluster.addresses()).connect().await.expect("the cluster runs");
    let mut guards = Vec::new();
    for (name, expected) in [("leader-election-test", &[][..]), ("leader", &["leader"])] {
        guards.push(client.acquire(name, Mode::Exclusive).await.expect("the lock"));
        let first = with_deadline("the state", client.watch_exact("leader").expect("a name").next()).await;
        let Ok(WatchEvent::State(state)) = first else { panic!("{first:?}") };
        assert_eq!(state.locks.keys().map(|name| name.as_str()).collect::<Vec<_>>(), expected);
    }
    assert_matches!(client.watch_exact(""), Err(QueryError::Name(_)));
}
