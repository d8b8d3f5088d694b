//! Tests with a real lock server, for features that the in-memory test cluster does not implement.

use std::assert_matches;

use lock_client::blocking::block_on;
use lock_client::{LockChange, LockClient, Mode, WatchEvent};
use serde_json::Value;

use crate::program;
use crate::program::{exit_of, lockctl, output, until};
use crate::server::Server;

fn waiters(client: &LockClient, name: &str) -> usize {
    block_on(client.inspect(name)).expect("an answer").waiters.len()
}

#[test]
fn clients_that_acquire_the_same_locks_in_different_order_do_not_block_each_other() {
    let server = Server::start();
    let client = server.connect();
    let other = server.connect();
    let first = block_on(client.acquire("a", Mode::Exclusive)).expect("it is free");
    let mut run = lockctl(&server.endpoint, &["run", "--all", "a", "b", "--", "true"]).spawn().expect("it starts");
    until("the run waits", || waiters(&client, "a") == 1);
    let both = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let taken = runtime.block_on(other.acquire_all(["b", "a"].map(|name| (name, Mode::Exclusive))));
        taken.map(|guards| guards.len())
    });
    until("the other waits", || waiters(&client, "a") == 2);
    drop(first);
    assert_eq!(exit_of(&mut run), Some(0));
    assert_eq!(both.join().expect("it ends"), Ok(2));
}

#[test]
fn names_are_shown_verbatim_and_no_client_can_control_the_terminal() {
    let server = Server::start();
    let builder = LockClient::builder([&server.endpoint]).name("\u{1b}[31m\u{9b}2Jevil\u{202e}");
    let client = block_on(builder.connect_timeout(program::TIMEOUT).connect()).expect("a session");
    let held =
        ["a b", "a  b", "注文/倉庫"].map(|name| block_on(client.acquire(name, Mode::Exclusive)).expect("it is free"));
    let (exit, stdout, _) = output(&server.endpoint, &["locks"]);
    assert_eq!(exit, 0);
    for name in ["'a b'", "'a  b'", "注文/倉庫"] {
        assert!(stdout.lines().any(|line| line.starts_with(&format!("{name}  "))), "{stdout}");
    }
    for arguments in
        [&["locks", "--wide"][..], &["inspect", "a  b"], &["sessions"], &["run", "--try", "a b", "--", "true"]]
    {
        let (_, stdout, stderr) = output(&server.endpoint, arguments);
        let text = stdout + &stderr;
        assert!(text.contains("evil") && !text.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{text:?}");
    }
    drop(held);
}

#[test]
fn a_command_gets_names_and_tokens_in_the_order_typed() {
    let server = Server::start();
    drop(server.connect());
    let script = "echo \"$LOCK_NAME\"; echo \"$LOCK_NAMES\"; echo \"$LOCK_TOKEN\"; echo \"$LOCK_TOKENS\"";
    let (exit, stdout, stderr) =
        output(&server.endpoint, &["run", "--json", "--all", "b", "a", "--", "sh", "-c", script]);
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!((exit, &lines[..3]), (0, &["b", "b", "a"][..]), "{stderr}");
    assert!(lines[3] == lines[4] && lines[3] == lines[5], "one op grants all: {lines:?}");
    let report: Value = serde_json::from_str(&stderr).expect("JSON");
    assert_eq!(
        (&report["names"], &report["tokens"][1].to_string().as_str()),
        (&["b", "a"].as_slice().into(), &lines[5])
    );
}

#[test]
fn a_try_for_several_locks_fails_if_one_is_in_use_and_succeeds_if_one_is_only_cached() {
    let server = Server::start();
    let client = server.connect();
    let used = block_on(client.acquire("b", Mode::Exclusive));
    let cached = block_on(client.acquire("a", Mode::Exclusive));
    let used = used.expect("it is free");
    let cached = cached.expect("it is free");
    drop(cached);
    let (exit, _, stderr) = output(&server.endpoint, &["run", "--try", "--all", "a", "b", "--", "true"]);
    assert_eq!(exit, 75, "{stderr}");
    assert!(stderr.contains("'a' and 'b' were not acquired") && stderr.contains("'b': held by "), "{stderr}");
    drop(used);
    let (exit, _, stderr) = output(&server.endpoint, &["run", "--try", "--all", "a", "b", "--", "true"]);
    assert_eq!((exit, stderr.as_str()), (0, ""));
}

#[test]
fn a_try_for_several_locks_names_the_holder_of_each_one_that_is_in_use() {
    let server = Server::start();
    let client = server.connect();
    let _used = ["a", "c"].map(|name| block_on(client.acquire(name, Mode::Exclusive)).expect("it is free"));
    let (exit, _, stderr) = output(&server.endpoint, &["run", "--try", "--all", "a", "b", "c", "--", "true"]);
    assert_eq!(exit, 75, "{stderr}");
    let is_named = ["a", "b", "c"].map(|name| stderr.contains(&format!("'{name}': held by ")));
    assert_eq!(is_named, [true, false, true], "{stderr}");
}

#[test]
fn without_variables_the_holder_has_the_name_from_the_user_database() {
    let id = std::process::Command::new("id").arg("-un").output().expect("it runs");
    let user = String::from_utf8_lossy(&id.stdout).trim().to_owned();
    let user = if id.status.success() { user } else { format!("uid-{user}") };
    let server = Server::start();
    drop(server.connect());
    let mut run = lockctl(&server.endpoint, &["run", "a", "--", env!("CARGO_BIN_EXE_lockctl"), "locks"]);
    let listed = run.env_remove("USER").env_remove("LOGNAME").output().expect("it runs").stdout;
    let listed = String::from_utf8_lossy(&listed);
    assert!(listed.contains(&format!(" {user}@")), "{listed}");
}

#[test]
fn the_benchmark_prints_each_result_and_leaves_nothing_held() {
    let server = Server::start();
    let client = server.connect();
    let arguments = ["bench", "--duration", "40ms", "--clients", "3", "--in-flight", "4", "--tasks", "2", "--json"];
    let (exit, stdout, stderr) = output(&server.endpoint, &arguments);
    assert_eq!(exit, 0, "{stderr}");
    let figures: Value = serde_json::from_str(&stdout).expect("JSON");
    let figure = |path: &str| figures.pointer(path).and_then(Value::as_f64).unwrap_or_default();
    for path in ["/cached_ns", "/uncached_us/p50", "/uncached_us/p99", "/uncached_per_s", "/hand_overs_per_s"] {
        assert!(figure(path) > 0.0, "{path}: {stdout}");
    }
    for workload in ["each_name_once", "names_move", "names_stay", "permits"] {
        assert!(figure(&format!("/workloads/{workload}/per_s")) > 0.0, "{workload}: {stdout}");
        for latency in ["under_load_us", "alone_us"] {
            let [p50, p99] = ["p50", "p99"].map(|key| figure(&format!("/workloads/{workload}/{latency}/{key}")));
            assert!(0.0 < p50 && p50 <= p99, "{workload}: {stdout}");
        }
    }
    assert_eq!(figures["fail_over_gap_ms"], Value::Null);
    assert_eq!(block_on(client.locks("")).expect("an answer"), []);
    assert_eq!(block_on(client.semaphores("")).expect("an answer"), []);
}

#[test]
fn the_benchmark_releases_the_names_that_it_uses_once() {
    let server = Server::start();
    let client = server.connect();
    let mut watch = client.watch("bench/");
    assert_matches!(block_on(watch.next()), Ok(WatchEvent::State(_)));
    let arguments = ["bench", "--duration", "40ms", "--clients", "1", "--in-flight", "1", "--tasks", "1"];
    assert_eq!(output(&server.endpoint, &arguments).0, 0);

    // This workload comes first, and acquires at least three locks, one after the other.
    let is_grant = |event: &Result<_, _>| matches!(event, Ok(WatchEvent::Change(event)) if matches!(event.change, LockChange::Granted(_)));
    let grants_before_release = std::iter::repeat_with(|| block_on(watch.next())).take_while(is_grant).count();
    assert!((1..3).contains(&grants_before_release), "{grants_before_release}");
}

#[test]
fn workers_that_nest_a_shared_parent_and_their_child_run_together_and_exclude_the_parent() {
    let server = Server::start();
    let workers = server.connect();
    let other = server.connect();
    let enter = |order| {
        let acquire =
            |name: &str, mode| block_on(workers.acquire_timeout(name, mode, program::TIMEOUT)).expect("it is free");
        [acquire("orders", Mode::Shared), acquire(&format!("orders/{order}"), Mode::Exclusive)]
    };
    let inside: Vec<_> = (0..64).map(enter).collect();
    assert!(block_on(other.try_acquire("orders", Mode::Exclusive)).expect("an answer").is_none());

    drop(inside);
    let _parent = block_on(other.acquire_timeout("orders", Mode::Exclusive, program::TIMEOUT)).expect("it is free");
    assert!(block_on(workers.try_acquire("orders", Mode::Shared)).expect("an answer").is_none());
}
