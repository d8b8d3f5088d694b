//! The spare connections that clients keep to every member.

use lock_protocol::{LockServiceClient, Refusal};
use wire::{DialError, Endpoint, Expected, Hello, Tls};

use crate::cluster::metrics::{wait_for, watched};
use crate::cluster::secured::Secured;
use crate::cluster::{Cluster, DEADLINE, call, context, free_ports, run};

/// Returns a connection and the member that has welcomed it. Without `wanted`, this is an ordinary dial.
async fn dial_wanting(
    tls: Option<&Tls>,
    at: &Endpoint,
    wanted: &[usize],
) -> Result<(LockServiceClient, usize), DialError> {
    let hello = Hello::wanting(0, wanted.iter().map(|id| *id as u64));
    let (connection, _, member) = wire::dial(tls.map(|tls| (tls, Expected::AnyMember)), at, &hello, DEADLINE).await?;
    Ok((LockServiceClient::new(Default::default(), wire::transport(connection)).spawn(), member as usize))
}

/// Gives each member a forwarding port, and returns those.
fn add_forwarding(cluster: &mut Cluster) -> Vec<Endpoint> {
    let addresses: Vec<_> = free_ports(cluster.extra.len()).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    for (extra, address) in cluster.extra.iter_mut().zip(&addresses) {
        extra.push(format!("--forward-listen={address}"));
    }
    addresses.iter().map(|address| address.parse().expect("an address")).collect()
}

/// Waits until an ordinary dial of member 3, a witness, reaches the primary. Then dials it for spare connections.
async fn assert_only_the_wanted_member_answers(tls: Option<&Tls>, port: &Endpoint, metrics: u16) {
    while !dial_wanting(tls, port, &[]).await.is_ok_and(|(_, member)| member != 3) {}

    let declined = dial_wanting(tls, port, &[1, 2]).await.expect_err("member 3 is not wanted");
    assert!(matches!(declined, DialError::Refused(_)), "{declined}");
    let (spare, member) = dial_wanting(tls, port, &[2, 3]).await.expect("member 3 is wanted");
    assert_eq!(member, 3);

    let refusal = call(spare.attach(context(), Vec::new())).await.expect("an answer");
    assert!(matches!(refusal, Err(Refusal::NotPrimary { hint: None } | Refusal::ViewChanging)), "{refusal:?}");
    let status = call(spare.status(context())).await.expect("a refusal leaves the connection open");
    assert!(status.view.expect("a view").members.iter().all(|member| member.address.is_empty()));
    wait_for(metrics, "plumeria_connections{peer=\"forwarded\"}", |count| count == 0.0).await;
    wait_for(metrics, "plumeria_connections_refused_total{reason=\"tls\"}", |count| count == 0.0).await;
}

#[test]
fn at_the_forwarding_port_a_wanted_member_answers_itself_and_another_one_declines() {
    run(async {
        let (mut cluster, metrics) = watched(3);
        cluster.witnesses.insert(3);
        let ports = add_forwarding(&mut cluster);
        (1..=3).for_each(|id| cluster.spawn(id));
        assert_only_the_wanted_member_answers(None, &ports[2], metrics[2]).await;
    });
}

#[test]
fn with_tls_a_wanted_member_answers_itself_and_another_one_declines() {
    run(async {
        let (mut cluster, metrics) = watched(3);
        cluster.witnesses.insert(3);
        let ports = add_forwarding(&mut cluster);
        let secured = Secured::start(cluster);
        assert_only_the_wanted_member_answers(Some(&secured.issue("indexer-7")), &ports[2], metrics[2]).await;
    });
}
