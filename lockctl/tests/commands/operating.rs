//! Tests for operator commands in a cluster that is full or is changing its primary.

use std::process::Stdio;
use std::time::{Duration, SystemTime};

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode, Once, Period, Retry};
use rustix::process::Signal;
use serde_json::{Value, json};
use test_size::short_or_long;

use crate::completions::completions;
use crate::http::caller::Process;
use crate::job::Job;
use crate::program::{Lines, NO_SERVER, TIMEOUT, lockctl, output, until};
use crate::server::{Server, ThisProgram};
use crate::watch::{event, watch};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn used(server: &Server, resource: &str) -> Value {
    let usage = server.json(&["usage"]);
    let found = usage["resources"].as_array().expect("a list").iter().find(|it| it["resource"] == resource);
    found.expect("a known resource")["used"].clone()
}

#[test]
fn every_operator_command_works_while_the_cluster_rejects_new_clients() {
    let mut server = Server::start();
    drop(block_on(server.connect().close()));
    server.kill(0);
    server.cluster.extra_arguments[0].push("--max-connections=1".into());
    server.restart(0);
    let client = server.connect();
    let period = Period::containing(SystemTime::now(), Duration::from_secs(3600), Duration::ZERO).expect("a period");
    let Ok(Once::Run(run)) = block_on(client.run_once("job", period, Retry::Never)) else { panic!("the first run") };
    let (exit, _, stderr) = output(&server.endpoint, &words("run b -- true"));
    assert!(exit == 69 && stderr.contains("limit of 1 client connections"), "{stderr}");

    let (_watch, events) = watch(&server, &["--json"]);
    assert_eq!(event(&events)["event"], "state");
    let session = client.session().to_string();
    assert_eq!(completions(&server.endpoint, &["delete-mark", "--prefix", "j"]), ["job"]);
    assert_eq!(completions(&server.endpoint, &["end-session", &session[..1]]), [session.as_str()]);
    assert_eq!(used(&server, "sessions"), 1);
    for (line, expected) in [
        ("locks", "job"),
        ("inspect job", "mark of job"),
        ("why", "no clients are waiting"),
        ("deadlocks", "no deadlocks found"),
        ("semaphores", "NAME"),
        ("marks", "job"),
        ("sessions", "ENTRIES\n"),
        ("usage", &format!("session {session}\n")),
        ("status", "primary"),
        ("members", "primary"),
        (&format!("snapshot save {}/backup", server.cluster.dir.path().display()), ""),
        ("delete-mark job", "deleted"),
        (&format!("force-release job --token {}", run.guard().token()), "revoked from"),
        (&format!("end-session --now {session}"), "ended session"),
    ] {
        let text = server.text(&words(line));
        assert!(text.contains(expected), "{line}: {text}");
    }
    assert_eq!(event(&events)["name"], "job");
}

#[test]
fn an_ended_sessions_locks_stay_held_for_its_lease_unless_the_operator_passes_now() {
    let (server, client) = Server::serving();
    let _guard = block_on(client.acquire("a", Mode::Exclusive)).expect("it is free");
    let session = client.session().to_string();
    let report = server.json(&["end-session", &session]);
    assert!(report["ended"][0]["withheld_ms"].as_u64() > Some(0), "{report}");
    assert_eq!(server.json(&["sessions"])[0]["ending"], true);
    assert_eq!(output(&server.endpoint, &words("run --try a -- true")).0, 75);

    let (exit, stdout, stderr) = output(&server.endpoint, &["end-session", "--now", &session, "999999"]);
    assert_eq!((exit, stdout), (1, format!("ended session {session}\n")));
    assert!(stderr.contains("only fencing tokens") && stderr.contains("session 999999 is not active"), "{stderr}");
    server.text(&words("run --wait 20s a -- true"));
    assert_eq!(output(&server.endpoint, &words("end-session --identity nobody")).0, 1);
}

#[test]
fn ending_all_sessions_of_a_host_frees_its_parked_locks_only_with_the_flag() {
    let (server, client) = Server::serving();
    let _guard = block_on(client.acquire("held", Mode::Exclusive)).expect("it is free");
    let ticket = server.cluster.dir.path().join("ticket");
    server.text(&words(&format!("run --transfer {} --within 10m parked -- true", ticket.display())));
    let sessions = server.json(&["sessions"]);
    let sessions: Vec<_> = sessions.as_array().expect("a list").iter().map(|it| it["session"].to_string()).collect();
    let (exit, _, stderr) = output(&server.endpoint, &words(&format!("end-session {}", sessions.join(" "))));
    assert!(exit == 0 && stderr.contains("skipped 1 parked lock"), "{stderr}");
    assert_eq!(output(&server.endpoint, &words("run --try parked -- true")).0, 75);

    assert_eq!(output(&server.endpoint, &["end-session", &sessions[1]]).0, 1);
    server.text(&["end-session", "--parked", &sessions[1]]);
    server.text(&words("run --wait 20s parked -- true"));
}

#[test]
fn the_longest_prefix_and_client_name_are_accepted() {
    let (server, _client) = Server::serving();
    let longest = "x".repeat(255);
    server.text(&["locks", &longest]);
    // Its session name has the holder in front of the client's name.
    server.text(&["reserve", "a", "--as", "ann", "--for", "1h", "--name", &longest]);
}

#[test]
fn a_missing_empty_or_double_selection_is_rejected_before_contacting_the_cluster() {
    for (line, expected) in [
        ("delete-mark --prefix ", "would select all marks"),
        ("delete-mark", "missing argument"),
        ("delete-mark a --prefix b", "cannot be used with"),
        ("end-session --identity ", "would select all sessions"),
        ("end-session --now", "missing argument"),
        ("end-session 1 --identity a", "cannot be used with"),
    ] {
        let (exit, _, stderr) = output(NO_SERVER, &words(line));
        assert!(exit == 2 && stderr.contains(expected), "{line}: {stderr}");
    }
}

#[tokio::test]
async fn marks_of_several_pages_are_listed_and_deleted_by_prefix() {
    let server = Server::start();
    let orders = short_or_long(1001, 20_000);
    let client = LockClient::builder([&server.endpoint]).connect_timeout(TIMEOUT).connect().await.expect("a session");
    let period = Period::containing(SystemTime::now(), Duration::from_secs(3600), Duration::ZERO).expect("a period");
    let names: Vec<_> = (0..orders).map(|id| format!("order/{id}")).chain(["order".into(), "orders".into()]).collect();
    for names in names.chunks(64) {
        let runs = names.iter().map(|name| client.run_once(name, period, Retry::Never));
        futures::future::try_join_all(runs).await.expect("first runs");
    }
    assert_eq!(server.json(&["marks", "order/"]).as_array().map(Vec::len), Some(orders));
    assert_eq!(server.text(&["marks", "order/"]).lines().count(), 1 + orders);
    let (exit, _, stderr) = output(&server.endpoint, &words("delete-mark --prefix order/*"));
    assert!(exit == 1 && stderr.contains("do not support wildcards; use order/"), "{stderr}");
    assert_eq!(server.json(&words("delete-mark --prefix order/")), json!({ "prefix": "order/", "deleted": orders }));
    assert_eq!(used(&server, "marks"), 2);
}

#[test]
fn a_watch_that_knows_one_member_follows_the_cluster_when_that_member_hangs() {
    let mut server = Server::start_members(3);
    let mut view = Value::Null;
    until("all members are in sync", || {
        let (exit, status, _) = output(&server.endpoint, &["status", "--json"]);
        view = serde_json::from_str::<Value>(&status).unwrap_or_default()["view"].clone();
        exit == 0 && view["in_sync"] == json!([1, 2, 3])
    });
    let primary = (1..=3).find(|id| view["primary"] == *id).expect("a primary");
    let all = std::mem::replace(&mut server.endpoint, server.cluster.endpoints[primary - 1].to_string());
    let (_watch, events) = watch(&server, &["--json"]);
    assert_eq!(event(&events)["event"], "state");
    test_cluster::signal(server.cluster.pid(primary), Signal::STOP);
    server.endpoint = all;
    let _guard = block_on(server.connect().acquire("after-failover", Mode::Exclusive)).expect("it is free");
    while !event(&events).to_string().contains("after-failover") {}
}

#[test]
fn why_and_rejections_show_the_holders_value_as_text() {
    let (server, _client) = Server::serving();
    let holder = Job::spawn(&server, "--value ticket-7\u{1b} a");
    holder.wait_until_started();
    let _waiter = Job::spawn(&server, "a");
    until("it waits", || server.json(&["why", "a"])["blockers"][0]["value"] == "ticket-7\u{1b}");
    let value = r", value $'ticket-7\x1b'";
    assert_eq!(server.text(&["why", "a"]).matches(value).count(), 2);
    for line in ["run --try a -- true", &format!("acquire --pid {} --wait 1ms a", std::process::id())] {
        let (exit, _, stderr) = output(&server.endpoint, &words(line));
        assert!(exit == 75 && stderr.contains(value), "{line}: {stderr}");
    }
}

#[test]
fn the_wait_of_an_inner_run_for_a_permit_is_counted_and_continues_the_chain() {
    let (server, _client) = Server::serving();
    let culprit = Job::spawn(&server, "--limit 1 disks");
    culprit.wait_until_started();
    let _nested = Job::spawn(&server, &format!("a -- {} run --limit 1 disks", env!("CARGO_BIN_EXE_lockctl")));
    let mut status = lockctl(&server.endpoint, &words("status --json --watch --interval 100ms"));
    let mut status = Process(status.stdout(Stdio::piped()).spawn().expect("it starts"));
    let looks = Lines::of(status.0.stdout.take());
    until("the inner run waits", || event(&looks)["activity"]["waiters"] == 1);
    let _waiter = Job::spawn(&server, "a");
    until("the chain is complete", || server.json(&["why", "a"])["blockers"][0]["pid"] == culprit.pid());
    let steps = &server.json(&["why", "a"])["steps"];
    let outer = &steps[0]["holders"][0]["session"];
    assert_eq!(steps[1]["waiters"][0]["inside"], json!([outer]));
    assert!(server.text(&["why", "a"]).contains(&format!("disks (started by 'lockctl run', session {outer})\n")));
}

#[test]
fn a_failed_run_without_a_mark_is_shown_with_its_schedule_and_does_not_look_done() {
    let (server, _client) = Server::serving();
    let run = ["run", "--schedule", "0 3 1 * *", "--time-zone", "UTC", "--retry-failed", "job", "--", "false"];
    assert_eq!(output(&server.endpoint, &run).0, 1);
    assert!(server.text(&["marks"]).ends_with("  failed (1)  0 3 1 * * UTC\n"));
    assert_eq!(server.json(&["marks"]), json!([]));
    let job = &server.json(&["marks", "--jobs"])[0];
    assert_eq!(json!([job["outcome"], job["status"], job["marked"], job["hung"]]), json!(["failed", 1, false, false]));
    assert_eq!(server.json(&["inspect", "job"])["job"], *job);
}

#[test]
fn an_upgrade_is_refused_until_all_members_want_the_same_tokens() {
    let mut cluster = test_cluster::Launcher::<ThisProgram>::stopped(3);
    for flags in cluster.extra_arguments.iter_mut() {
        flags.push("--tokens=counter".into());
    }
    for id in 1..=3 {
        cluster.spawn(id);
    }
    let endpoint = cluster.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let is_in_sync = || output(&endpoint, &["status"]).1.contains("3 of 3 members in sync");
    until("the cluster serves", is_in_sync);
    let steps = [
        (1, 2, "clock on member 1; counter on member 2, member 3"),
        (2, 2, "clock on member 1, member 2; counter on member 3"),
        (3, 0, "clock tokens"),
    ];
    for (id, status, text) in steps {
        cluster.kill(id);
        cluster.extra_arguments[id - 1].pop();
        cluster.spawn(id);
        until("the member is back", is_in_sync);
        let (exit, stdout, stderr) = output(&endpoint, &["upgrade", "--yes"]);
        assert!(exit == status && (stdout.contains(text) || stderr.contains(text)), "{exit}: {stdout}{stderr}");
    }
}

#[test]
fn two_clusters_at_the_endpoints_are_reported_prominently() {
    let [(first, _), (second, _)] = [Server::serving(), Server::serving()];
    let both = format!("{},{}", first.endpoint, second.endpoint);
    let file = first.cluster.dir.path().join("backup");
    let save = vec!["snapshot", "save", file.to_str().expect("text"), "--connect-timeout", "2s"];
    for arguments in [words("status"), words("members wait --timeout 2s"), save] {
        let (exit, stdout, stderr) = output(&both, &arguments);
        let text = stdout + &stderr;
        assert!(exit == 69 && text.contains("unsafe: 2 clusters are active"), "{arguments:?}: {exit}: {text}");
    }
    assert!(!file.exists());
    let (exit, _, stderr) = output(&both, &["members"]);
    assert_eq!(exit, 0);
    for server in [first, second] {
        assert!(stderr.contains(&format!("member 1 at {}", server.endpoint)), "{stderr}");
    }
}

#[test]
fn the_status_blames_the_version_of_an_outdated_primary_and_not_the_endpoints() {
    let old = crate::fake::Cluster::start(1);
    old.control.is_first_version.store(true, std::sync::atomic::Ordering::SeqCst);
    let members = crate::member::start_with_primary_at(old.addresses().remove(0));
    let (exit, stdout, _) = output(&members.addresses[1], &["status"]);
    assert!(exit == 69 && stdout.contains("member 1, is too old") && !stdout.contains("--endpoints"), "{stdout}");
}

#[test]
fn a_wait_for_outdated_members_fails_at_once_with_the_upgrade_step() {
    let cluster = test_cluster::fake::Cluster::start(3);
    cluster.control.is_first_version.store(true, std::sync::atomic::Ordering::SeqCst);
    let (status, _, said) = output(&cluster.addresses().join(","), &["members", "wait", "--timeout=20s"]);
    assert_eq!(status, 69, "{said}");
    assert!(said.contains("to 0.2.0 first") && !said.contains("waiting up to"), "{said}");
}
