//! Permits without a server, and after their client's last handle is dropped.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_client::{AcquireError, LockClient, PermitError};
use test_cluster::fake::Cluster;
use test_cluster::wait::with_deadline;

#[tokio::test]
async fn l10_a_permit_that_has_lost_its_lease_counts_until_it_is_dropped() {
    let cluster = Cluster::start(1);
    let client = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(2)).connect().await;
    let semaphore = client.expect("the cluster runs").semaphore("s", 1).expect("a semaphore");
    let permit = with_deadline("the permit", semaphore.acquire()).await.expect("a handle keeps its session open");
    cluster.control.freeze.store(true, Ordering::SeqCst);
    with_deadline("the end of the lease", permit.lost()).await;
    cluster.control.freeze.store(false, Ordering::SeqCst);
    let answered = async || loop {
        match semaphore.try_acquire().await {
            Err(PermitError::Acquire(AcquireError::Timeout { .. })) => {}
            other => break other.expect("an answer"),
        }
    };
    assert!(with_deadline("the answer", answered()).await.is_none());
    drop(permit);
    let next = with_deadline("the next permit", answered()).await.expect("the drop has released it");
    assert!(next.is_valid());
}
