//! The lab's oracle must catch a split brain. Two independent clusters play its halves.

use std::path::Path;
use std::time::Duration;

use lock_client::{LockClient, LockGuard, Mode};
use plumeria_tests::lab::{Checked, Cluster, Oracle, run_test};

/// Longer than the test, because the oracle ignores guards that are no longer valid.
const LEASE: Duration = Duration::from_secs(600);

/// One half of the split brain, with a client that holds the lock.
struct Half {
    guard: LockGuard,
    _client: LockClient,
    _cluster: Cluster,
}

impl Half {
    async fn start() -> Checked<Half> {
        let cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), 1)?;
        cluster.agree_on_any_view().await?;
        let client = LockClient::builder(cluster.endpoints()).lease(LEASE).connect().await?;
        let guard = client.acquire("split", Mode::Exclusive).await?;
        Ok(Half { guard, _client: client, _cluster: cluster })
    }
}

#[test]
fn a_lock_with_two_exclusive_holders_is_caught() {
    run_test(async {
        let first = Half::start().await?;
        let second = Half::start().await?;
        let oracle = Oracle::default();

        let _held = oracle.record_grant(1, first.guard)?;
        let failure = oracle.record_grant(2, second.guard).expect_err("two holders");
        assert!(failure.to_string().contains("is held twice"), "{failure}");
        Ok(())
    });
}

#[test]
fn a_token_that_does_not_exceed_the_previous_holders_is_caught() {
    run_test(async {
        let mut halves = [Half::start().await?, Half::start().await?];
        halves.sort_by_key(|half| half.guard.token());
        let [lower, higher] = halves;
        let oracle = Oracle::default();

        drop(oracle.record_grant(1, higher.guard)?);
        let failure = oracle.record_grant(2, lower.guard).expect_err("a token that goes back");
        assert!(failure.to_string().contains("after another client had it"), "{failure}");
        Ok(())
    });
}
