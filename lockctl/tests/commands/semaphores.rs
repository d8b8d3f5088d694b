//! Tests for `--limit`, and for semaphores in the other commands.

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::completions::completions;
use crate::job::Job;
use crate::program::{self, is_running, output, until};
use crate::server::Server;
use crate::watch::{event, watch};

fn until_waiting(client: &LockClient, name: &str, count: usize) {
    until("the job waits", || block_on(client.inspect_semaphore(name)).expect("an answer").waiters.len() == count);
}

#[test]
fn jobs_start_in_order_within_the_limit_and_a_small_one_does_not_overtake_a_large_one() {
    let (server, client) = Server::serving();
    let [(first, at_0), (second, at_1)] = [(); 2].map(|()| {
        let job = Job::spawn(&server, "--limit 3 s");
        let started = job.wait_until_started();
        (job, started)
    });
    assert_eq!((at_0.slot, at_1.slot), (Some(0), Some(1)));
    let large = Job::spawn(&server, "--limit 3 --weight 2 s");
    until_waiting(&client, "s", 1);
    let small = Job::spawn(&server, "--limit 3 s");
    until_waiting(&client, "s", 2);
    first.end(0);
    let large_start = large.wait_until_started();
    assert!(large_start.slot == Some(0) && large_start.token > at_1.token);
    assert_eq!(block_on(client.inspect_semaphore("s")).expect("an answer").waiters.len(), 1, "the limit is reached");
    second.end(3);
    let small_start = small.wait_until_started();
    assert!(small_start.slot == Some(1) && small_start.token > large_start.token);
    large.end(0);
    small.end(0);
    assert_eq!(server.json(&["semaphores"]), json!([]));
}

#[test]
fn a_run_that_gets_no_permit_names_a_holder_and_leaves_the_queue() {
    let (server, client) = Server::serving();
    let _lock = block_on(client.acquire("s", Mode::Exclusive)).expect("it is free");
    let job = Job::spawn(&server, "--name encoder --limit 1 s");
    job.wait_until_started();
    for how in ["--try", "--wait=100ms"] {
        let (exit, _, stderr) = output(&server.endpoint, &["run", how, "--limit", "1", "s", "--", "true"]);
        assert!(exit == 75 && stderr.contains("semaphore 's' was not acquired within"), "{exit} {stderr}");
        assert!(stderr.contains("1 of 1 in use, held by encoder (host "), "{stderr}");
    }
    let mut ended = Job::spawn(&server, "--limit 1 s");
    until_waiting(&client, "s", 1);
    program::signal(&ended.process.0, Signal::TERM);
    assert_eq!(ended.exit(), Some(143));
    let (exit, _, stderr) = output(&server.endpoint, &["run", "--json", "--try", "--limit", "2", "s", "--", "true"]);
    assert_eq!(exit, 0, "its own limit applies, and the queue is empty: {stderr}");
    assert_eq!(serde_json::from_str::<Value>(&stderr).expect("JSON")["slot"], 1);
}

#[test]
fn listings_and_completions_show_permits() {
    let (server, client) = Server::serving();
    let holder = Job::spawn(&server, "--name encoder --limit 3 --weight 2 gpu/1");
    let token = holder.wait_until_started().token;
    let waiter = Job::spawn(&server, "--limit 3 --weight 3 gpu/1");
    until_waiting(&client, "gpu/1", 1);
    let listed = server.json(&["semaphores", "gpu/"]);
    let held = &listed[0]["holders"][0];
    let wanted = &listed[0]["waiters"][0];
    assert!(listed[0]["used"] == 2 && held["token"] == token && held["pid"] == holder.pid(), "{listed}");
    assert!(wanted["weight"] == 3 && wanted["pid"] == waiter.pid(), "{listed}");
    assert_eq!(server.json(&["semaphores", "cpu/"]), json!([]));
    assert_eq!(server.json(&["inspect", "gpu/1"])["semaphore"]["used"], 2);
    assert!(server.text(&["inspect", "gpu/1"]).starts_with("semaphore gpu/1: 2 of 3 in use\n"));
    assert_eq!(server.text(&["inspect", "gpu"]), "gpu is free\n");
    let (_, stdout, stderr) = output(&server.endpoint, &["locks"]);
    assert!(stdout.lines().count() == 1 && stderr.contains("'lockctl semaphores'"), "{stdout}{stderr}");

    let sessions = server.json(&["sessions"]);
    let counts =
        |it: &Value| [&it["held"], &it["permits"], &it["waiting"]].map(|count| count.as_u64().expect("a count"));
    assert_eq!(sessions.as_array().expect("a list").iter().map(counts).collect::<Vec<_>>(), [[0, 1, 0], [0, 0, 1]]);
    assert!(sessions[0]["lease_ms"] == 15_000 && sessions[0]["lease_left_ms"].as_u64() > Some(0), "{sessions}");
    assert_eq!(server.json(&["sessions", "--all"])[0]["session"], client.session().0);
    let _held = ["a", "b"].map(|name| block_on(client.acquire(name, Mode::Exclusive)).expect("it is free"));
    assert_eq!(counts(&server.json(&["sessions"])[0]), [2, 0, 0]);
    for command in ["run", "inspect", "semaphores", "why"] {
        // A completion times out after 1 s, which a busy machine can exceed.
        until(command, || completions(&server.endpoint, &[command, "gp"]) == ["gpu/1"]);
    }
}

#[test]
fn a_force_released_permit_stops_its_command_before_the_next_starts_and_a_watch_shows_it() {
    let (server, client) = Server::serving();
    let mut forced = Job::spawn(&server, "--lease 5s --limit 1 s");
    let started = forced.wait_until_started();
    let other = Job::spawn(&server, "--limit 1 s-other");
    other.wait_until_started();
    let (_watch, events) = watch(&server, &["--json", "--exact", "s"]);
    assert_eq!(event(&events)["event"], "state");
    let state = event(&events);
    assert!(state["event"] == "semaphores" && state["semaphores"].as_array().map(Vec::len) == Some(1), "{state}");
    other.end(0);
    let next = Job::spawn(&server, "--limit 1 s");
    until_waiting(&client, "s", 1);
    let wrong = (started.token + 1000).to_string();
    assert_eq!(output(&server.endpoint, &["force-release", "s", "--token", &wrong]).0, 1);
    assert!(server.text(&["force-release", "s", "--token", &started.token.to_string()]).contains("revoked"));
    next.wait_until_started();
    assert!(!is_running(started.pid));
    assert_eq!(forced.exit(), Some(76));
    next.end(0);
    for expected in ["permit_waiting", "permit_lost", "permit_granted", "permit_released"] {
        let event = event(&events);
        assert!(event["event"] == expected && event["name"] == "s", "{expected}: {event}");
    }
}

#[test]
fn l22_a_command_is_terminated_if_its_permit_is_not_renewed() {
    let (server, _client) = Server::serving();
    let mut job = Job::spawn(&server, "--lease 3s --limit 2 s");
    let pid = job.wait_until_started().pid;
    test_cluster::signal(server.cluster.pid(1), Signal::STOP);
    until("the command has ended", || !is_running(pid));
    test_cluster::signal(server.cluster.pid(1), Signal::CONT);
    assert_eq!(job.exit(), Some(76));
}

#[test]
fn a_script_holds_a_permit_from_acquire_to_release() {
    let (server, _client) = Server::serving();
    let pid = std::process::id().to_string();
    let acquired = server.json(&["acquire", "--pid", &pid, "--limit", "1", "own-permit"]);
    assert_eq!(acquired["slot"], 0);
    assert_eq!(server.json(&["semaphores"])[0]["holders"][0]["token"], acquired["token"]);
    server.text(&["release", "--pid", &pid, "own-permit"]);
    assert_eq!(server.json(&["semaphores"]), json!([]));
}

#[test]
fn options_that_contradict_each_other_are_refused_in_one_line() {
    let server = Server::start();
    for (arguments, expected) in [
        ("--limit 0 a", "a whole number from 1"),
        ("--limit 2 --weight 3 a", "between 1 and the limit (2)"),
        ("--weight 2 a", "--limit"),
        ("--weight 2 --shared a", "cannot be used with"),
        ("--limit 2 --shared a", "cannot be used with"),
        ("--limit 2 a b", "--limit requires a single name"),
        ("--once-per 1h a b", "--once-per requires a single lock name"),
        ("--once-per 1h --limit 2 a", "cannot be used with"),
        ("--once-per 1h --try a", "cannot be used with"),
        ("--once-per 1h --offset 1h a", "shorter than the period"),
        ("--once-per 1month a", "differ in length"),
        ("--retry-failed a", "--once-per"),
        ("--offset 1m --try a", "cannot be used with"),
    ] {
        let line: Vec<_> = ["run"].into_iter().chain(arguments.split(' ')).chain(["--", "true"]).collect();
        let (exit, _, stderr) = output(&server.endpoint, &line);
        assert!(exit == 2 && stderr.lines().count() == 1 && stderr.contains(expected), "{arguments}: {stderr}");
    }
}
