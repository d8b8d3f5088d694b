//! Tests for changes that reach the primary while its backups are paused.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, thread};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::program::{NO_SERVER, in_parallel, output, until};
use crate::server::Server;

/// The members of a three-member cluster, once all are in sync.
struct Members {
    primary: String,
    backups: Vec<u32>,
}

impl Members {
    fn of(server: &Server) -> Members {
        server.text(&["members", "wait"]);
        let members = server.json(&["members"]);
        let with_role = |role| members.as_array().expect("a list").iter().filter(move |it| it["role"] == role);
        let pid = |member: &Value| member["pid"].to_string().parse().expect("a process id");
        let primary = with_role("primary").next().expect("a primary")["address"].as_str().expect("text");
        Members { primary: primary.replace("unix:", ""), backups: with_role("backup").map(pid).collect() }
    }
}

fn pause(pid: u32) {
    test_cluster::signal(pid, Signal::STOP);
    until("all threads are stopped", || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("it lives").flatten();
        let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
        states.all(|stat| stat.contains(") T "))
    });
}

/// Returns the address of a proxy to the primary. The backups are paused just before a request that contains these
/// bytes passes through.
fn pausing_address(server: &Server, trigger: Vec<u8>) -> String {
    let Members { primary, backups } = Members::of(server);
    let path = server.cluster.dir.path().join("pausing");
    let listener = UnixListener::bind(&path).expect("a socket");
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut member) = UnixStream::connect(&primary) else { return };
            let mut answers = member.try_clone().expect("a copy");
            let mut to_client = client.try_clone().expect("a copy");
            thread::spawn(move || {
                drop(std::io::copy(&mut answers, &mut to_client));
                to_client.shutdown(Shutdown::Both)
            });
            let trigger = trigger.clone();
            let backups = backups.clone();
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length @ 1..) = client.read(&mut buffer) {
                    if buffer[..length].windows(trigger.len()).any(|window| window == trigger) {
                        backups.iter().copied().for_each(pause);
                    }
                    member.write_all(&buffer[..length])?;
                }
                member.shutdown(Shutdown::Both)
            });
        }
    });
    format!("unix:{}", path.display())
}

/// Encodes a number as it appears in requests.
fn encoded(number: &Value) -> Vec<u8> {
    let mut rest = number.as_u64().expect("a number");
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    bytes.push(rest.to_le_bytes()[0]);
    bytes
}

#[test]
fn a_change_that_the_primary_cannot_commit_has_an_unknown_outcome() {
    let cases = [
        ("force-release lab --token TOKEN", "lockctl inspect lab"),
        ("end-session ID", "lockctl sessions --all"),
        ("unreserve lab --as ann", "lockctl inspect lab"),
        ("reserve other --as ann --for 1h --note trigger", "lockctl inspect other"),
        ("delete-mark --prefix trigger", "lockctl marks trigger"),
        ("members add 4 unix:/trigger", "lockctl members"),
    ];
    in_parallel(&cases, |(line, check)| {
        let server = Server::start_members(3);
        server.text(&["members", "wait"]);
        let reservation = server.json(&["reserve", "lab", "--as", "ann", "--for", "1h"]);
        let token = &reservation["token"];
        let id = &reservation["id"];
        let trigger = if line.contains("trigger") {
            b"trigger".to_vec()
        } else {
            encoded(if line.contains("TOKEN") { token } else { id })
        };
        let line = format!("--json {line}").replace("TOKEN", &token.to_string()).replace("ID", &id.to_string());

        let (exit, stdout, stderr) = output(&pausing_address(&server, trigger), &line.split(' ').collect::<Vec<_>>());
        let [.., message, report] = stderr.lines().collect::<Vec<_>>()[..] else { panic!("{line}: {stderr}") };
        assert!(exit == 69 && message.starts_with("lockctl: the outcome is unknown: "), "{line}: {stderr}");
        assert!(message.contains(&format!("may still take effect; run '{check}'")), "{line}: {stderr}");
        assert_eq!(report.parse::<Value>().ok(), Some(json!({ "outcome": "unknown", "check": check })), "{line}");
        if line.contains("end-session") {
            assert_eq!(stdout.parse::<Value>().expect("JSON")["unknown"], json!([id]));
        } else {
            assert_eq!(stdout, "", "{line}");
        }
    });
}

#[test]
fn a_transfer_that_the_primary_cannot_commit_has_an_unknown_outcome_and_a_ticket() {
    let server = Server::start_members(3);
    let ticket = server.cluster.dir.path().join("ticket");
    let within_ms = 3_210_987;
    let address = pausing_address(&server, encoded(&json!(within_ms)));
    let line = format!("run --json --transfer {} --within {within_ms}ms a -- true", ticket.display());

    let (exit, _, stderr) = output(&address, &line.split(' ').collect::<Vec<_>>());
    assert!(exit == 69 && stderr.contains("the outcome is unknown: the transfer of 'a'"), "{stderr}");
    assert!(stderr.contains(r#""outcome":"unknown""#) && ticket.exists(), "{stderr}");
}

#[test]
fn a_change_that_was_never_sent_has_failed() {
    let lines = [
        "force-release a --token 1",
        "end-session 1",
        "reserve a --as ann --for 1h",
        "unreserve a --as ann",
        "delete-mark a",
        "members promote 2",
        "upgrade --yes",
        "init --timeout 1s",
    ];
    in_parallel(&lines, |line| {
        let line = format!("--json --connect-timeout 200ms {line}");
        let (exit, stdout, stderr) = output(NO_SERVER, &line.split(' ').collect::<Vec<_>>());
        assert!(exit == 69 && stdout.is_empty() && !stderr.contains("unknown"), "{line}: {stderr}");
    });
}
