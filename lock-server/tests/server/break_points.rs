//! Real processes that are disconnected or die at a named break point.
//!
//! `cargo test -p lock-server --features break-points --test server break_points`

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use test_cluster::wait::until_some;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::metrics::{get, watched};
use crate::cluster::{Client, Cluster, DEADLINE, call, context, dial, free_ports, output, run, token};
use lock_protocol::{Outcome, Refusal, Role, SessionProof};

const LONG: Duration = Duration::from_secs(60);

/// Starts three members. Also returns the addresses for their break points.
async fn with_break_points() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::stopped(3);
    let controls: Vec<_> = free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    for (extra, control) in cluster.extra_arguments.iter_mut().zip(&controls) {
        *extra = vec!["--test-control".into(), control.clone()];
    }
    for id in 1..=3 {
        cluster.spawn(id);
    }
    cluster.primary().await;
    (cluster, controls)
}

fn send(control: &str, line: &str) -> String {
    let mut stream = TcpStream::connect(control).expect("connected");
    writeln!(stream, "{line}").expect("written");
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer).expect("answered");
    answer.trim().to_owned()
}

#[test]
fn a_disconnected_primary_is_replaced_and_returns_as_backup() {
    run(async {
        let (cluster, controls) = with_break_points().await;
        let mut holder = Client::open(&cluster, LONG).await;
        token(&holder.acquire("orders/1").await);
        let old = cluster.primary().await;
        assert_eq!(send(&controls[old - 1], "arm partition"), "ok");
        let other = old % 3 + 1;
        // The old primary learns of the new view only later.
        while cluster.status(other).await.and_then(|status| status.view).is_none_or(|view| view.primary == old as u64) {
        }
        while cluster.status(old).await.is_some_and(|status| status.serving) {}
        let mut waiter = Client::open(&cluster, LONG).await;
        assert_eq!(waiter.acquire("orders/1").await, Outcome::Queued);
        assert_eq!(send(&controls[old - 1], "clear"), "ok");
        while !cluster.status(old).await.is_some_and(|status| status.serving && status.role == Role::Backup) {}
    });
}

#[test]
fn the_death_of_a_backup_before_its_acknowledgement_delays_no_lock() {
    run(async {
        let (cluster, controls) = with_break_points().await;
        let backup = cluster.primary().await % 3 + 1;
        assert_eq!(send(&controls[backup - 1], "arm before-ack"), "ok");
        let mut client = Client::open(&cluster, LONG).await;
        token(&client.acquire("orders/1").await);
        while cluster.status(backup).await.is_some() {}
        token(&client.acquire("orders/2").await);
    });
}

#[test]
fn an_unknown_command_is_answered_with_an_error() {
    run(async {
        let (_cluster, controls) = with_break_points().await;
        assert!(send(&controls[0], "arm lunch").contains("is not a break point"));
        assert!(send(&controls[0], "lunch").contains("is not a command"));
    });
}

#[test]
fn a_member_with_a_stuck_replica_thread_is_not_ready_and_holds_its_answers_until_it_runs_again() {
    run(async {
        let (mut cluster, ports) = watched(1);
        let control = format!("127.0.0.1:{}", free_ports(1)[0]);
        cluster.extra_arguments[0].extend(["--test-control".into(), control.clone()]);
        cluster.spawn(1);
        let client = Client::open(&cluster, LONG).await;
        let readiness = async |wanted| Some(get(ports[0], "/readyz").await).filter(|(status, _)| status == wanted);
        until_some("a ready member", async || readiness("200").await).await;

        assert_eq!(send(&control, "arm stuck"), "ok");
        let (_, line) = until_some("a member that is not ready", async || readiness("503").await).await;
        assert!(line.contains("has been stuck for"), "{line}");
        assert_eq!(get(ports[0], "/healthz").await.0, "200");
        let status = tokio::spawn(async move { client.service.status(context()).await });
        let hello = wire::Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
        let dialled = wire::dial(None, &cluster.endpoints[0], &hello, DEADLINE).await;
        let refusal = dialled.expect_err("it takes no new client").to_string();
        assert!(refusal.contains("has been stuck for"), "{refusal}");
        assert!(!status.is_finished(), "an answer would be a sign of life");

        assert_eq!(send(&control, "clear"), "ok");
        call(async { status.await.expect("no panic") }).await.expect("the connection has stayed open");
        until_some("a ready member", async || readiness("200").await).await;
    });
}

/// Starts a single member, and returns once its replica thread is stuck.
async fn stuck_member() -> Cluster {
    let (mut cluster, ports) = watched(1);
    let control = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.extra_arguments[0].extend(["--test-control".into(), control.clone()]);
    cluster.spawn(1);
    cluster.primary().await;
    assert_eq!(send(&control, "arm stuck"), "ok");
    until_some("a stuck member", async || get(ports[0], "/readyz").await.1.contains("stuck").then_some(())).await;
    cluster
}

#[test]
fn a_stuck_member_closes_the_connection_when_a_client_stops_waiting_for_the_welcome() {
    run(async {
        let cluster = stuck_member().await;
        let mut socket = tokio::net::TcpStream::connect(cluster.endpoints[0].to_string()).await.expect("connected");
        let hello = [&b"PLUMERIA\x01\x00\x02"[..], &[0; 40]].concat();
        socket.write_all(&hello).await.expect("written");
        socket.shutdown().await.expect("shut down");
        let mut answer = Vec::new();
        tokio::time::timeout(DEADLINE, socket.read_to_end(&mut answer)).await.expect("closed").expect("read");
        assert_eq!(String::from_utf8_lossy(&answer), "", "it does not wait until its refusal is due");
    });
}

#[test]
fn a_restore_is_refused_while_a_member_at_a_configured_address_is_stuck() {
    run(async {
        let cluster = stuck_member().await;
        let data = format!("--data-dir={}", cluster.disk(1).join("restored").display());
        let members = format!("--cluster=1={}", cluster.endpoints[0]);
        let ended = output(&["restore", "--id=1", "--max-lease=0s", &members, &data]);
        let text = String::from_utf8_lossy(&ended.stderr);
        assert!(!ended.status.success() && text.contains("has been stuck for"), "{text}");
    });
}

#[test]
fn a_primary_that_was_replaced_while_it_was_stuck_attaches_no_session() {
    run(async {
        let (cluster, controls) = with_break_points().await;
        let client = Client::open(&cluster, LONG).await;
        let former = cluster.primary().await;
        assert_eq!(send(&controls[former - 1], "arm stuck"), "ok");
        // A stuck member does not answer at all.
        let answer = || tokio::time::timeout(Duration::from_secs(1), client.service.status(context()));
        until_some("a stuck member", async || answer().await.err()).await;

        let proof = SessionProof { session: client.session, nonce: client.nonce };
        let resume = async {
            let successor = async || cluster.status(former % 3 + 1).await?.view;
            until_some("a successor", async || successor().await.filter(|view| view.primary != former as u64)).await;
            assert!(answer().await.is_err(), "it is still stuck, and has read the attach");
            assert_eq!(send(&controls[former - 1], "clear"), "ok");
        };
        let (attached, ()) = tokio::join!(biased; call(client.service.attach(context(), vec![proof])), resume);
        attached.expect("an answer").expect_err("it is no longer the primary");
    });
}

#[test]
fn a_backup_disconnected_from_its_primary_does_not_redirect_clients_to_it() {
    run(async {
        let (mut cluster, controls) = with_break_points().await;
        let primary = cluster.primary().await;
        let backup = primary % 3 + 1;
        until_some("a backup that serves", async || cluster.status(backup).await.filter(|status| status.serving)).await;
        let spare = dial(&cluster.endpoints[backup - 1]).await.expect("it listens");

        // The attach arrives before the replica has learned that the primary is gone.
        assert_eq!(send(&controls[backup - 1], "arm stuck"), "ok");
        cluster.kill(primary);
        let resume = async {
            call(spare.status(context())).await.expect("an answer");
            assert_eq!(send(&controls[backup - 1], "clear"), "ok");
        };
        let (answer, ()) = tokio::join!(biased; call(spare.attach(context(), Vec::new())), resume);
        let stale = Refusal::NotPrimary { hint: Some(cluster.endpoints[primary - 1].to_string()) };
        assert_ne!(answer.expect("an answer"), Err(stale));
    });
}
