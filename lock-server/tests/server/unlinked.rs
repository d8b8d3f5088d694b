//! Data directories that are deleted while their members are running.

use std::time::Duration;

use crate::cluster::metrics::{get, start_with_metrics, try_get, wait_for};
use crate::cluster::{Client, run, token};

#[test]
fn members_report_deleted_directories_and_keep_their_locks_through_a_rolling_restart() {
    run(async {
        let (mut cluster, ports) = start_with_metrics(3).await;
        let mut holder = Client::open(&cluster, Duration::from_secs(600)).await;
        let held = token(&holder.acquire("a").await);
        for id in 1..=3 {
            wait_for(ports[id - 1], "plumeria_ready", |ready| ready == 1.0).await;
            // The member may add a file in the meantime.
            while std::fs::remove_dir_all(cluster.data_dir(id)).is_err() {}
        }
        for (id, &port) in (1..).zip(&ports) {
            wait_for(port, "plumeria_store_unlinked", |unlinked| unlinked == 1.0).await;
            let (code, line) = get(port, "/readyz").await;
            assert!(code == "503" && line.contains("/store was deleted or replaced"), "{line}");
            assert!(line.contains("save a backup now, then restart the member"), "{line}");
            let remarks = cluster.status(id).await.and_then(|status| status.waits_for);
            assert!(remarks.is_some_and(|line| line.contains("will lose its data when it stops")));
        }
        for (id, &port) in (1..).zip(&ports) {
            cluster.terminate(id);
            cluster.spawn(id);
            while try_get(port, "/readyz").await.is_none_or(|(code, _)| code != "200") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        assert_eq!(token(&holder.repeat(crate::cluster::acquire("a")).await), held);
    });
}

#[test]
fn a_single_member_whose_directory_is_deleted_advises_a_restore() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        wait_for(ports[0], "plumeria_ready", |ready| ready == 1.0).await;
        while std::fs::remove_dir_all(cluster.data_dir(1)).is_err() {}
        wait_for(ports[0], "plumeria_store_unlinked", |unlinked| unlinked == 1.0).await;
        let (_, line) = get(ports[0], "/readyz").await;
        assert!(line.contains("save a backup now, and restore the cluster"), "{line}");
    });
}
