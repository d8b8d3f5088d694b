//! Tests for `lockctl run --any`.

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};
use rustix::process::Signal;
use test_cluster::signal;

use crate::job::Job;
use crate::nesting::words;
use crate::program::{output, until};
use crate::server::Server;

/// The number of holders and waiters for locks a and b.
fn parties(client: &LockClient) -> [(usize, usize); 2] {
    ["a", "b"]
        .map(|name| block_on(client.inspect(name)).map(|it| (it.holders.len(), it.waiters.len())).expect("an answer"))
}

#[test]
fn the_command_gets_the_first_free_lock_and_its_name() {
    let (server, client) = Server::serving();
    let name = || server.text(&words("run --any a --any b -- printenv LOCK_NAME"));
    assert_eq!(name(), "a\n");
    let _a = block_on(client.acquire("a", Mode::Exclusive)).expect("the lock");
    assert_eq!(name(), "b\n");
    let (_, _, report) = output(&server.endpoint, &words("--json run --any a --any b -- true"));
    assert!(report.contains(r#""names":["b"]"#), "{report}");
    let _b = block_on(client.acquire("b", Mode::Exclusive)).expect("the lock");
    for limit in ["--try", "--wait 300ms"] {
        let (exit, _, stderr) = output(&server.endpoint, &words(&format!("run {limit} --any a --any b -- true")));
        assert!(exit == 75 && stderr.contains("none of the locks 'a' and 'b' was acquired"), "{stderr}");
    }
    for line in [
        "run --any a c -- true",
        "run --any a,b -- true",
        "run --any a --any a -- true",
        "run --any a --limit 2 -- true",
    ] {
        assert_eq!(output(&server.endpoint, &words(line)).0, 2, "{line}");
    }
}

#[test]
fn a_try_prefers_a_lock_without_a_holder_and_takes_only_one_of_those_that_are_cached() {
    let (server, client) = Server::serving();
    assert!(["a", "b"].iter().all(|name| client.acquire_if_cached(name, Mode::Exclusive).is_none()));
    drop(["a", "b"].map(|name| block_on(client.acquire(name, Mode::Exclusive)).expect("the lock")));
    assert_eq!(server.text(&words("run --try --any a --any b --any c -- printenv LOCK_NAME")), "c\n");
    let any = Job::spawn(&server, "--try --any a --any b");
    any.wait_until_started();
    server.text(&words("run --wait 10s --any a --any b -- true"));
    any.end(0);
}

#[test]
fn a_run_that_waits_for_all_keeps_only_one_lock_even_if_all_become_free_together() {
    let (server, client) = Server::serving();
    let both = Job::spawn(&server, "--all a b");
    both.wait_until_started();
    let any = Job::spawn(&server, "--any a --any b");
    until("it waits in both queues", || parties(&client) == [(1, 1); 2] && parties(&client) == [(1, 1); 2]);
    // Both grants will be waiting when it resumes.
    signal(any.pid(), Signal::STOP);
    both.end(0);
    until("it is granted both", || parties(&client).iter().all(|(_, waiters)| *waiters == 0));
    signal(any.pid(), Signal::CONT);
    any.wait_until_started();
    until("the other lock is free", || matches!(parties(&client), [(1, 0), (0, 0)] | [(0, 0), (1, 0)]));
    any.end(0);
}

#[test]
fn a_nested_run_waits_if_it_has_an_alternative_and_otherwise_fails_at_once_as_a_deadlock() {
    let (server, client) = Server::serving();
    let (exit, _, stderr) = output(&server.endpoint, &words("run --all a b -- lockctl run --any a --any b -- true"));
    assert!(exit == 75 && stderr.contains("can never get"), "{stderr}");

    let b = block_on(client.acquire("b", Mode::Exclusive)).expect("the lock");
    std::thread::scope(|scope| {
        let inner = scope.spawn(|| server.text(&words("run a -- lockctl run --any a --any b -- printenv LOCK_NAME")));
        until("it waits in both queues", || parties(&client) == [(1, 1); 2]);
        assert_eq!(server.json(&["deadlocks"]), serde_json::json!([]));
        drop(b);
        assert_eq!(inner.join().expect("it succeeds"), "b\n");
    });
}
