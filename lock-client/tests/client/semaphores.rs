//! Permits with an old server, without a server, and after their client's last handle.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_client::{AcquireError, LockClient, Mode, OnceError, Period, PermitError, Retry};
use test_cluster::fake::Cluster;
use test_cluster::wait::soon;

#[tokio::test]
async fn l36_a_server_of_an_older_version_gets_no_request_for_a_permit_or_mark() {
    let cluster = Cluster::start(1);
    cluster.control.is_first_version.store(true, Ordering::SeqCst);
    let client = LockClient::builder(cluster.addresses()).connect().await.expect("the cluster runs");
    let permit = soon("the refusal", client.semaphore("s", 1).expect("a semaphore").acquire()).await;
    assert!(matches!(permit, Err(PermitError::Unsupported(_))), "{permit:?}");
    let once = soon("the refusal", client.run_once("l", Period::new(0, 1).expect("a period"), Retry::Never)).await;
    assert!(matches!(&once, Err(OnceError::Query(error)) if error.is_unsupported()), "{once:?}");
    assert!(soon("the refusal", client.wait_graph("")).await.is_err_and(|error| error.is_unsupported()));
    drop(soon("the lock", client.acquire("l", Mode::Exclusive)).await.expect("the session is unharmed"));
}

#[tokio::test]
async fn l10_a_permit_that_has_lost_its_lease_counts_until_it_is_dropped() {
    let cluster = Cluster::start(1);
    let client = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(2)).connect().await;
    let semaphore = client.expect("the cluster runs").semaphore("s", 1).expect("a semaphore");
    let permit = soon("the permit", semaphore.acquire()).await.expect("a handle keeps its session open");
    cluster.control.freeze.store(true, Ordering::SeqCst);
    soon("the end of the lease", permit.lost()).await;
    cluster.control.freeze.store(false, Ordering::SeqCst);
    let answered = async || loop {
        match semaphore.try_acquire().await {
            Err(PermitError::Acquire(AcquireError::Timeout { .. })) => {}
            other => break other.expect("an answer"),
        }
    };
    assert!(soon("the answer", answered()).await.is_none());
    drop(permit);
    let next = soon("the next permit", answered()).await.expect("the drop has released it");
    assert!(next.is_valid());
}
