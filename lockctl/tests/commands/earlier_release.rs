//! `lockctl` with a server whose release has no semaphores, marks and list of sessions.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use lock_client::Mode;
use lock_protocol::{PERMIT_REVISION, TEAM_REVISION};
use serde_json::json;

use crate::program::output;
use crate::server::Server;
use crate::watch::{event, watch};

/// Length of a welcome, whose last four bytes are the revision.
const WELCOME_BYTES: usize = 41;

/// Forwards connections to the server, and reports this revision to clients.
fn pose_as_earlier_release(server: &mut Server, revision: u32) {
    let real = Path::new(server.endpoint.trim_start_matches("unix:")).to_owned();
    let relay = real.with_file_name("relay");
    let listener = UnixListener::bind(&relay).expect("a new socket");
    server.endpoint = format!("unix:{}", relay.display());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let real = real.clone();
            std::thread::spawn(move || forward(&client, &UnixStream::connect(real)?, revision));
        }
    });
}

fn forward(mut client: &UnixStream, mut server: &UnixStream, revision: u32) -> io::Result<()> {
    std::thread::scope(|scope| {
        scope.spawn(move || copy(client, server));
        let mut welcome = [0; WELCOME_BYTES];
        server.read_exact(&mut welcome)?;
        welcome[WELCOME_BYTES - 4..].copy_from_slice(&revision.to_le_bytes());
        client.write_all(&welcome)?;
        copy(server, client)
    })
}

/// Passes on each part as soon as it arrives.
fn copy(mut from: &UnixStream, mut to: &UnixStream) -> io::Result<()> {
    let mut part = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut part) {
        to.write_all(&part[..length])?;
    }
    to.shutdown(Shutdown::Both)
}

#[test]
fn the_history_says_that_the_version_is_too_old() {
    let (mut server, _client) = Server::serving();
    pose_as_earlier_release(&mut server, lock_protocol::TEAM_REVISION - 1);
    let (exit, _, stderr) = output(&server.endpoint, &["history"]);
    assert!(exit == 69 && stderr.contains("its version keeps no history"), "{stderr}");
}

#[test]
fn commands_for_locks_work_and_the_others_say_that_the_release_is_too_old() {
    let (mut server, client) = Server::serving();
    pose_as_earlier_release(&mut server, PERMIT_REVISION - 1);
    let (_watch, events) = watch(&server, &["--json"]);
    assert_eq!(event(&events)["event"], "state");
    let _held = ["a", "b"].map(|name| client.acquire(name, Mode::Exclusive).expect("it is free"));
    assert!(event(&events)["name"] == "a" && event(&events)["name"] == "b");

    let holder = &server.json(&["inspect", "a"])["holders"][0];
    let expected = json!([{
        "session": client.session(), "client": holder["client"], "host": holder["host"], "pid": std::process::id(),
        "held": 2, "waiting": 0
    }]);
    assert_eq!(server.json(&["sessions"]), expected);
    assert!(server.text(&["sessions"]).trim_start().starts_with("SESSION  CLIENT"));
    assert_eq!(output(&server.endpoint, &["locks"]).2, "");
    assert_eq!(output(&server.endpoint, &["force-release", "a", "--token", "0"]).0, 1);

    for line in ["run --limit 2 s -- echo ran", "run --once-per 1h job -- echo ran", "why a", "marks", "semaphores"] {
        let (exit, stdout, stderr) = output(&server.endpoint, &line.split(' ').collect::<Vec<_>>());
        assert!(exit == 69 && stdout.is_empty() && stderr.contains("version"), "{line}: {exit} {stderr}");
    }
}

#[test]
fn schedules_and_nested_runs_work_with_members_that_store_no_outcomes() {
    let (mut server, _client) = Server::serving();
    pose_as_earlier_release(&mut server, TEAM_REVISION - 1);
    for (words, status) in [
        ("once -- false", 1),
        ("once -- false", 0),
        ("--retry-failed again -- false", 1),
        ("--retry-failed again -- false", 1),
        ("--retry-failed again -- lockctl run inner -- true", 0),
        ("--retry-failed again -- false", 0),
    ] {
        let line = [&["run", "--quiet", "--schedule", "TZ=UTC 0 0 29 2 *"], &crate::nesting::words(words)[..]].concat();
        assert_eq!(output(&server.endpoint, &line), (status, String::new(), String::new()), "{words}");
    }
}

#[test]
fn members_without_owners_list_sessions_and_marks_and_the_other_commands_ask_for_an_upgrade() {
    let (mut server, _client) = Server::serving();
    pose_as_earlier_release(&mut server, TEAM_REVISION - 1);
    server.text(&["run", "--once-per", "1d", "job", "--", "true"]);
    assert_eq!(server.json(&["marks", "--jobs"])[0]["outcome"], "unknown");
    let session = &server.json(&["sessions", "--all"])[0];
    assert!(session["lease_ms"] == 60_000 && session.get("identity").is_none(), "{session}");
    for line in ["usage", "end-session 1", "end-session --identity a", "delete-mark --prefix j"] {
        let (exit, stdout, stderr) = output(&server.endpoint, &line.split(' ').collect::<Vec<_>>());
        assert!(exit == 69 && stdout.is_empty() && stderr.contains("upgrade the members"), "{line}: {exit} {stderr}");
    }
    server.text(&["delete-mark", "job"]);
}
