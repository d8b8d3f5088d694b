//! The spare connections that clients keep to every member.

use std::assert_matches;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lock_protocol::{LockServiceClient, MemberChange, Notice, Outcome, Refusal, SessionProof};
use test_cluster::wait::until_some;
use test_cluster::{Launcher, Program};
use wire::{DialError, Endpoint, Expected, Hello, Tls};

use crate::cluster::metrics::{wait_for, watched};
use crate::cluster::secured::TlsCluster;
use crate::cluster::{Binary, Client, Cluster, DEADLINE, call, context, free_ports, run, token};

const LONG: Duration = Duration::from_secs(600);

/// Returns a connection and the member that accepted it. Without `wanted`, this is an ordinary dial.
async fn dial_member(
    tls: Option<&Tls>,
    at: &Endpoint,
    wanted: &[usize],
) -> Result<(LockServiceClient, usize), DialError> {
    let hello = Hello::wanting(0, wanted.iter().map(|id| *id as u64));
    let (connection, _, member) = wire::dial(tls.map(|tls| (tls, Expected::AnyMember)), at, &hello, DEADLINE).await?;
    Ok((LockServiceClient::new(Default::default(), wire::transport(connection)).spawn(), member as usize))
}

/// Gives each member a forwarding port that allows spare connections, and returns those ports.
fn add_forwarding(cluster: &mut Cluster) -> Vec<Endpoint> {
    let addresses: Vec<_> =
        free_ports(cluster.extra_arguments.len()).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    for (extra, address) in cluster.extra_arguments.iter_mut().zip(&addresses) {
        extra.extend([format!("--forward-listen={address}"), "--forward-spares".to_owned()]);
    }
    addresses.iter().map(|address| address.parse().expect("an address")).collect()
}

/// Waits until an ordinary dial to member 3, a witness, reaches the primary. Then dials it for spare connections.
async fn assert_only_the_wanted_member_answers(tls: Option<&Tls>, port: &Endpoint, metrics: u16) {
    while !dial_member(tls, port, &[]).await.is_ok_and(|(_, member)| member != 3) {}

    let declined = dial_member(tls, port, &[1, 2]).await.expect_err("member 3 is not wanted");
    assert_matches!(declined, DialError::Refused(_), "{declined}");
    let (spare, member) = dial_member(tls, port, &[2, 3]).await.expect("member 3 is wanted");
    assert_eq!(member, 3);

    let refusal = call(spare.attach(context(), Vec::new())).await.expect("an answer");
    assert_matches!(refusal, Err(Refusal::NotPrimary { hint: None } | Refusal::ViewChanging));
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
        for id in 1..=3 {
            cluster.spawn(id);
        }
        assert_only_the_wanted_member_answers(None, &ports[2], metrics[2]).await;
    });
}

#[test]
fn with_tls_a_wanted_member_answers_itself_and_another_one_declines() {
    run(async {
        let (mut cluster, metrics) = watched(3);
        cluster.witnesses.insert(3);
        let ports = add_forwarding(&mut cluster);
        let secured = TlsCluster::start(cluster);
        assert_only_the_wanted_member_answers(Some(&secured.issue("indexer-7")), &ports[2], metrics[2]).await;
    });
}

#[test]
fn spares_at_the_forwarding_port_need_the_setting_which_the_welcome_announces() {
    run(async {
        for allows_spares in [false, true] {
            let (mut cluster, _) = watched(1);
            let ports = add_forwarding(&mut cluster);
            cluster.extra_arguments[0].retain(|flag| allows_spares || flag != "--forward-spares");
            cluster.spawn(1);
            let connection = loop {
                if let Ok((connection, ..)) = wire::dial(None, &ports[0], &Hello::wanting(0, []), DEADLINE).await {
                    break connection;
                }
            };
            assert_eq!(connection.allows_spares(), allows_spares);
            assert_eq!(dial_member(None, &ports[0], &[1]).await.is_ok(), allows_spares);
            dial_member(None, &cluster.endpoints[0], &[1]).await.expect("the member's own port needs no setting");
        }
    });
}

#[test]
fn check_config_warns_of_forward_spares_without_a_forwarding_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("plumeria.toml");
    for (port, warns) in [("", true), ("forward-listen = '127.0.0.1:7121'", false)] {
        let settings =
            format!("id = 1\ncluster = '1=127.0.0.1:7101'\ndata-dir = 'data'\nforward-spares = true\n{port}");
        std::fs::write(&file, settings).expect("written");
        let output = Command::new(env!("CARGO_BIN_EXE_lock-server")).arg("check-config").arg(&file).output();
        let output = output.expect("it runs");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains("forward-spares has no effect"), warns);
    }
}

/// A server that accepts 64 client connections.
#[derive(Default)]
struct FewFiles;

impl Program for FewFiles {
    fn command(&self, _: usize, arguments: &[String]) -> Command {
        let mut process = Command::new("sh");
        process.args(["-c", r#"ulimit -n 128; exec "$0" "$@""#, env!("CARGO_BIN_EXE_lock-server")]).args(arguments);
        process
    }

    fn files(&self) -> &Path {
        Binary.files()
    }
}

#[test]
fn a_full_member_evicts_spare_connections_for_other_clients_and_declines_their_redials() {
    run(async {
        let cluster = Launcher::<FewFiles>::start(1).await;
        let at = &cluster.endpoints[0];
        let mut spares = Vec::new();
        let declined = loop {
            match dial_member(None, at, &[1]).await {
                Ok((spare, _)) => spares.push(spare),
                Err(error) => break error.to_string(),
            }
        };
        assert!(declined.contains("no room for a spare connection"), "{declined}");
        assert!((40..=48).contains(&spares.len()), "{} spare connections", spares.len());
        // A connection counts as spare after a second without calls.
        tokio::time::sleep(Duration::from_millis(1100)).await;

        let mut waiting = Vec::new();
        for _ in 0..50 {
            let (service, _) = dial_member(None, at, &[]).await.expect("spare connections give way");
            waiting.push(tokio::spawn(async move { service.fetch_mail(context(), Vec::new()).await }));
        }
        dial_member(None, at, &[1]).await.expect_err("a spare connection displaces none");
        assert!(waiting.iter().all(|call| !call.is_finished()), "a connection with a call stays");
    });
}

async fn promote(cluster: &Cluster, member: usize) {
    until_some("the new primary", async || {
        let primary = cluster.primary().await;
        if primary == member {
            return Some(());
        }
        let (operator, _) = dial_member(None, &cluster.endpoints[primary - 1], &[]).await.ok()?;
        drop(call(operator.change_members(context(), MemberChange::Promote { member: member as u64 })).await);
        None
    })
    .await;
}

#[test]
fn a_connection_to_a_former_primary_loses_its_seat_and_can_attach_again_in_a_later_view() {
    const SEATS: &str = "plumeria_resource_used{resource=\"seats\"}";
    run(async {
        let (mut cluster, metrics) = watched(3);
        for id in 1..=3 {
            cluster.spawn(id);
        }
        let mut holder = Client::open(&cluster, LONG).await;
        let held = token(&holder.acquire("a").await);
        let kept = holder.service.clone();
        let first = call(kept.status(context())).await.expect("an answer").id as usize;
        let proof = SessionProof { session: holder.session, nonce: holder.nonce };
        let attach = async || call(kept.attach(context(), vec![proof])).await.expect("the connection stays open");
        wait_for(metrics[first - 1], SEATS, |seats| seats == 1.0).await;

        promote(&cluster, first % 3 + 1).await;
        attach().await.expect_err("it is a backup");
        wait_for(metrics[first - 1], SEATS, |seats| seats == 0.0).await;

        promote(&cluster, first).await;
        assert_eq!(until_some("an attach", async || attach().await.ok()).await, [true]);
        wait_for(metrics[first - 1], SEATS, |seats| seats == 1.0).await;
        assert_eq!(Client::open(&cluster, LONG).await.acquire("a").await, Outcome::Queued);
        let fetched = call(kept.fetch_mail(context(), Vec::new())).await.expect("an answer").expect("it serves");
        let mut notices = fetched.notices.iter().flat_map(|of_session| &of_session.notices);
        assert!(notices.any(|notice| matches!(notice, Notice::Revoke { token, .. } if *token == held)), "{fetched:?}");
    });
}
