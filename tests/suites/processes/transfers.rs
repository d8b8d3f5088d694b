//! Lock transfers in a real cluster.

use std::path::Path;

use lock_client::{LockClient, Mode, TRANSFER_MAX};
use plumeria_tests::lab::{Cluster, StopSignal, run_test};
use test_cluster::DEADLINE;

#[test]
fn l40_a_parked_lock_survives_a_failover() {
    run_test(async {
        let mut cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), 3)?;
        let endpoints = cluster.endpoints();
        let connect = || LockClient::builder(endpoints.clone()).connect_timeout(DEADLINE).lease(DEADLINE).connect();
        let sender = connect().await?;
        let guard = sender.acquire("a", Mode::Exclusive).await?;
        let token = guard.token();
        let ticket = guard.transfer(TRANSFER_MAX).await.expect("a ticket");

        let primary = cluster.agree_on_any_view().await?.primary;
        cluster.stop(primary, StopSignal::Kill).await?;

        let worker = connect().await?;
        assert!(worker.claim(&ticket).await.expect("the lock is parked").token() > token);
        Ok(())
    });
}
