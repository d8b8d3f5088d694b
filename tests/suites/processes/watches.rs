//! Watches on real clusters.

use std::path::Path;

use plumeria_tests::lab::{Checked, Cluster, run_test, views};
use plumeria_tests::watch_load::{End, measure_leader_changes, stream};

async fn start() -> Checked<Cluster> {
    let cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), 3)?;
    cluster.agree(&views(1..=u64::MAX, 1..=3)).await?;
    Ok(cluster)
}

#[test]
fn followers_see_each_new_leader_with_its_value() {
    run_test(async {
        let cluster = start().await?;
        for end in [End::Resigns, End::Dies] {
            let seen = measure_leader_changes(&cluster.endpoints(), 3, 3, end).await?;
            assert_eq!(seen.0.len(), 9);
        }
        Ok(())
    });
}

#[test]
fn l26_a_watcher_receives_all_changes_in_order_while_the_primary_is_killed() {
    run_test(async {
        let mut cluster = start().await?;
        let streamed = stream(&mut cluster, 20_000, 2).await?;
        assert!(streamed.changes >= 20_000 && streamed.states >= 3, "{streamed:?}");
        Ok(())
    });
}
