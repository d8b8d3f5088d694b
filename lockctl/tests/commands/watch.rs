//! Tests for `lockctl watch` with a real lock server.

use std::process::Stdio;

use lock_client::Mode;
use lock_client::blocking::block_on;
use rustix::process::Signal;
use serde_json::Value;
use test_cluster::signal;

use crate::http::caller::Process;
use crate::program::{Lines, lockctl, output};
use crate::server::Server;

pub(crate) fn watch(server: &Server, arguments: &[&str]) -> (Process, Lines) {
    let mut command = lockctl(&server.endpoint, &[&["watch", "--connect-timeout", "20s"], arguments].concat());
    let mut process = Process(command.stdout(Stdio::piped()).spawn().expect("it starts"));
    let lines = Lines::of(process.0.stdout.take());
    (process, lines)
}

pub(crate) fn event(lines: &Lines) -> Value {
    serde_json::from_str(&lines.next().expect("a line")).expect("JSON")
}

#[test]
fn a_watch_reports_when_the_cluster_stops_responding_and_when_it_is_back() {
    let server = Server::start();
    let (_json, events) = watch(&server, &["--json"]);
    let (_text, lines) = watch(&server, &[]);
    assert_eq!(event(&events)["event"], "state");
    assert!(lines.next().is_some_and(|line| line.starts_with("current state: ")));
    signal(server.cluster.pid(1), Signal::STOP);
    assert_eq!(events.next().as_deref(), Some(r#"{"event":"silent"}"#));
    assert!(lines.next().is_some_and(|line| line.starts_with("silent: ")));
    signal(server.cluster.pid(1), Signal::CONT);
    let after_state = std::iter::repeat_with(|| event(&events)).find(|event| event["event"] != "state");
    assert_eq!(after_state.expect("an event")["event"], "resumed");
}

#[test]
fn an_exact_watch_ignores_longer_names_and_shows_the_time_on_request() {
    let server = Server::start();
    let client = server.connect();
    let (_watch, events) = watch(&server, &["--json", "--time", "--exact", "leader"]);
    assert_eq!(event(&events)["event"], "state");
    let _held =
        ["leader-test", "leader"].map(|name| block_on(client.acquire(name, Mode::Exclusive)).expect("it is free"));
    let granted = event(&events);
    assert_eq!((&granted["event"], &granted["name"]), (&"granted".into(), &"leader".into()));
    let time = humantime::parse_rfc3339(granted["time"].as_str().expect("a time")).expect("RFC 3339");
    assert!(time.elapsed().is_ok_and(|age| age.as_secs() < 60), "{granted}");
    assert_eq!(output(&server.endpoint, &["watch", "--exact"]).0, 2);
}
