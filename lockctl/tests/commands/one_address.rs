//! Tests with clients that can only reach one member's `forward-listen` port.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use test_cluster::address::free_ports;
use test_cluster::wait::with_deadline;
use test_cluster::{Launcher, signal};
use tokio::io::AsyncReadExt;
use wire::{Hello, Role};

use crate::job::Job;
use crate::program::{TIMEOUT, output, until};
use crate::server::Server;

/// Three members. `Server::endpoint` is the forwarding port of the witness, member 3, which is never the primary.
fn start() -> (Server, String) {
    let mut cluster = Launcher::stopped(3);
    let ports: Vec<_> = free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    cluster.witnesses.insert(3);
    for (id, port) in (1..).zip(&ports) {
        cluster.extra_arguments[id - 1].push(format!("--forward-listen={port}"));
        cluster.spawn(id);
    }
    let direct = cluster.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    assert_eq!(output(&direct, &["members", "wait"]).0, 0);
    until("the witness forwards", || output(&ports[2], &["status"]).0 == 0);
    (Server { endpoint: ports[2].clone(), cluster }, direct)
}

fn primary(server: &Server) -> usize {
    let mut primary = None;
    until("a primary serves", || {
        let status: serde_json::Value =
            serde_json::from_str(&output(&server.endpoint, &["--json", "status"]).1).expect("JSON");
        primary = status["reported_by"].as_u64().filter(|id| status["view"]["primary"] == *id);
        primary.is_some()
    });
    primary.expect("it is set") as usize
}

fn hello(role: Role) -> Hello {
    Hello { role, cluster: 0, sender: 0, secret: 0 }
}

#[test]
fn a_tunnel_to_one_member_serves_each_command_and_outlasts_a_failover() {
    let (mut server, direct) = start();
    let holder = Job::spawn(&server, "--lease 1m held");
    let token = holder.wait_until_started().token;
    let first = primary(&server);
    assert!(server.text(&["status"]).contains("this address reaches only member"));
    assert_eq!(server.json(&["status"])["view"]["in_sync"], json!([1, 2, 3]));
    server.text(&["snapshot", "save", &server.cluster.dir.path().join("saved").display().to_string()]);
    until("the history has the hold", || server.json(&["history"])["records"][0]["name"] == "held");
    assert!(server.json(&["history"])["unanswered"][0].as_str().is_some_and(|it| it.contains("only to one member")));
    for line in ["members wait", "members remove 2", "members replace 2 h:1", "members add 4 h:1", "upgrade --yes"] {
        let (exit, _, stderr) = output(&server.endpoint, &line.split(' ').collect::<Vec<_>>());
        assert!(exit == 2 && stderr.contains("must contact every member"), "{line}: {stderr}");
    }
    let both = format!("{},{direct}", server.endpoint);
    assert!(!output(&both, &["--json", "status"]).1.contains("reported_by"));

    server.cluster.kill(first);
    assert_eq!(primary(&server), 3 - first);
    assert_eq!(server.json(&["inspect", "held"])["holders"][0]["token"], token);
    holder.end(0);
    server.text(&["run", "--wait", "10s", "held", "--", "true"]);
}

#[test]
fn the_status_warns_if_only_some_members_forward() {
    let (mut server, direct) = start();
    let status = || output(&direct, &["--json", "status"]).1;
    assert!(!status().contains("forward-listen"));
    server.cluster.kill(2);
    server.cluster.extra_arguments[1].retain(|flag| !flag.starts_with("--forward-listen"));
    server.cluster.spawn(2);
    let warning = "forward-listen settings differ (not set on member 2; set on member 1, member 3)";
    until("it warns", || status().contains(warning));
}

#[test]
fn a_membership_change_is_rejected_even_if_the_address_responds_late() {
    let (mut server, _) = start();
    server.cluster.kill(3);
    let address = server.endpoint.clone();
    let change = std::thread::spawn(move || output(&address, &["--connect-timeout", "1m", "members", "remove", "2"]));
    std::thread::sleep(Duration::from_millis(500));
    server.cluster.spawn(3);
    let (exit, _, stderr) = change.join().expect("it ends");
    assert!(exit == 2 && stderr.contains("must contact every member"), "{stderr}");
}

#[test]
fn without_a_primary_the_member_answers_itself_and_names_no_address() {
    let (mut server, direct) = start();
    for id in 1..=2 {
        server.cluster.kill(id);
    }
    let said = |endpoint: &str, line: &str| {
        let (exit, stdout, stderr) = output(endpoint, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(exit, 69, "{line}: {stdout}{stderr}");
        stdout + &stderr
    };
    let has_address = |text: &str| direct.split(',').take(2).any(|address| text.contains(address));
    until("the member says so", || {
        said(&server.endpoint, "status").contains("member 3 cannot reach an active primary")
    });
    for line in ["--json status", "--connect-timeout 2s locks", "--connect-timeout 2s run a -- true"] {
        assert!(has_address(&said(&server.cluster.endpoints[2].to_string(), line)), "{line}");
        let text = said(&server.endpoint, line);
        assert!(!has_address(&text), "{line}: {text}");
    }
}

#[tokio::test]
async fn a_connection_to_a_hung_primary_is_closed_when_another_primary_takes_over() {
    let (server, _) = start();
    let port = server.endpoint.parse().expect("an address");
    let client = hello(Role::Client);
    let dial = async || wire::dial(None, &port, &client, TIMEOUT).await.ok().filter(|(.., member)| *member != 3);
    let (mut connection, _, first) = test_cluster::wait::until_some("a primary", dial).await;
    signal(server.cluster.pid(first as usize), Signal::STOP);
    assert!(with_deadline("the end of the connection", connection.read_u8()).await.is_err());
    assert_eq!(test_cluster::wait::until_some("the next primary", dial).await.2, 3 - first);
}

#[tokio::test]
async fn a_forwarded_connection_never_counts_as_a_member_and_is_not_forwarded_again() {
    let (server, _) = start();
    let port = server.endpoint.parse().expect("an address");
    let refusal = wire::dial(None, &port, &hello(Role::Peer), TIMEOUT).await.expect_err("refused").to_string();
    assert!(refusal.contains("this is a forward-listen port"), "{refusal}");

    let front = wire::Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a port");
    let address = front.address().expect("it has one").to_string().parse().expect("an address");
    tokio::spawn(async move {
        let client = front.accept().await.expect("a connection");
        let member = wire::forwarding::connect(&port, true, Duration::from_secs(20)).await.expect("connected");
        wire::forwarding::relay(client, member).await;
    });
    assert_eq!(wire::dial(None, &address, &hello(Role::Client), TIMEOUT).await.expect("welcomed").2, 3);
}
