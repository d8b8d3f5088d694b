//! What a member reports about certificates.

use test_cluster::wait::until;
use wire::{Expected, Hello, Role};

use crate::cluster::metrics::{wait_for, watched};
use crate::cluster::secured::Secured;
use crate::cluster::{Cluster, DEADLINE, run};

#[test]
fn a_member_counts_and_logs_each_client_that_rejects_its_certificate() {
    run(async {
        let (cluster, ports) = watched(1);
        let secured = Secured::start(cluster);
        secured.connect(secured.issue("shop")).await;
        let outdated = Secured::start(Cluster::stopped(0)).issue("shop");
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        for _ in 0..5 {
            let dialled =
                wire::dial(Some((&outdated, Expected::AnyMember)), &secured.cluster.endpoints[0], &hello, DEADLINE)
                    .await;
            assert!(matches!(dialled, Err(wire::DialError::Tls(_))), "{dialled:?}");
        }
        wait_for(ports[0], r#"plumeria_connections_refused_total{reason="tls"}"#, |count| count == 5.0).await;
        until("a line in the log", || secured.cluster.logged(1).contains("this side's certificate")).await;
    });
}
