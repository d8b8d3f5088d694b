//! Tests for `lockctl history`.

use std::thread::sleep;
use std::time::{Duration, SystemTime};

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::job::Job;
use crate::program::{TIMEOUT, output, until};
use crate::server::Server;

/// The kind, process and outcome of each record, oldest first. Empty if no member responds.
fn records(endpoints: &str) -> Vec<Value> {
    let history: Value = serde_json::from_str(&output(endpoints, &["--json", "history"]).1).unwrap_or_default();
    let records = history["records"].as_array().into_iter().flatten().rev();
    records.map(|record| json!([record["kind"], record["pid"], record["outcome"]])).collect()
}

fn restart_with(server: &mut Server, flag: &str) {
    server.cluster.terminate(1);
    server.cluster.spawn_with(1, &[server.cluster.arguments(1), vec![flag.into()]].concat());
}

#[test]
fn after_a_failover_and_a_restart_of_all_members_the_history_shows_who_delayed_a_job() {
    let mut server = Server::start_members(3);
    block_on(server.connect().close()).expect("the session ends");
    let culprit = Job::spawn(&server, "--lease 60s --name \u{1b}[31mmigration db/schema");
    culprit.wait_until_started();
    let job = Job::spawn(&server, "--lease 60s --name nightly db/schema");
    let holder = culprit.pid();
    let waiter = job.pid();
    let ongoing = [json!(["hold", holder, "ongoing"]), json!(["wait", waiter, "ongoing"])];
    until("both uses are long", || records(&server.endpoint) == ongoing);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let primary = runtime.block_on(server.cluster.primary()) - 1;
    server.kill(primary);
    runtime.block_on(server.cluster.primary());
    culprit.end(0);
    job.wait_until_started();
    job.end(0);
    let ended = [json!(["hold", holder, "released"]), json!(["wait", waiter, "granted"])];
    until("both uses have ended", || records(&server.endpoint).starts_with(&ended));
    let before = server.json(&["history", "--longest-waits"]);
    assert_eq!(before["unanswered"].as_array().map(Vec::len), Some(1));

    for member in (0..3).filter(|member| *member != primary) {
        server.kill(member);
    }
    for member in 0..3 {
        server.restart(member);
    }
    block_on(server.connect().close()).expect("the session ends");
    // The former primary missed the end, so the command has to find the other members.
    server.endpoint = server.cluster.endpoints[primary].to_string();
    until(
        "all members answer",
        || matches!(output(&server.endpoint, &["history"]), (0, _, stderr) if stderr.is_empty()),
    );
    assert!(records(&server.endpoint).starts_with(&ended));
    let after = server.json(&["history", "--longest-waits"]);
    assert_eq!(after["records"], before["records"]);
    assert_eq!(after["records"][0]["blockers"][0]["pid"], holder);
    let text = server.text(&["history", "--since", "2h", "db/schema"]);
    assert!(
        text.lines().any(|line| ["waited", "nightly", "migration"].iter().all(|word| line.contains(word))),
        "{text}"
    );
    assert!(text.contains("no member was recording") && !text.contains('\u{1b}'), "{text}");
    assert!(server.text(&["history", "--exact", "db/"]).contains("no records"));
}

#[test]
fn the_settings_apply_and_a_member_that_stops_writes_its_last_records() {
    let (mut server, client) = Server::serving();
    block_on(client.close()).expect("the session ends");
    restart_with(&mut server, "--history-threshold=0s");
    let client = server.connect();
    drop(block_on(client.acquire("a", Mode::Shared)).expect("it is free"));
    block_on(client.close()).expect("the session ends");

    restart_with(&mut server, "--history-mib=0");
    block_on(server.connect().close()).expect("the session ends");
    let (exit, _, stderr) = output(&server.endpoint, &["history"]);
    assert!(exit == 69 && stderr.contains("history recording is disabled"), "{stderr}");

    restart_with(&mut server, "--history-mib=1");
    block_on(server.connect().close()).expect("the session ends");
    assert_eq!(records(&server.endpoint), [json!(["hold", std::process::id(), "released"])]);

    server.kill(0);
    let (exit, _, stderr) = output(&server.endpoint, &["history"]);
    assert!(exit == 69 && stderr.contains("no member responded"), "{stderr}");
    let (exit, _, stderr) = output(&server.endpoint, &["history", "--since", "0200"]);
    assert!(exit == 2 && stderr.contains("\"0200\" is not a time"), "{stderr}");
}

/// Duration of the faults. It exceeds the lease in use by more than the measurement error.
const FAULT: Duration = Duration::from_secs(3);

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_millis().try_into().expect("a time")
}

fn signal(server: &Server, members: &[usize], signal: Signal) {
    for member in members {
        test_cluster::signal(server.cluster.pid(member + 1), signal);
    }
}

/// Three members, a client with a lease of 2 s, and the index of the primary.
fn with_short_lease() -> (Server, LockClient, usize) {
    let server = Server::start_members(3);
    let has_served = |id| server.cluster.data_dir(id).join("history/served").exists();
    until("all members have seen the cluster serve", || (1..=3).all(has_served));
    let builder = LockClient::builder(server.endpoint.split(',')).lease(Duration::from_secs(2));
    let client = block_on(builder.connect_timeout(TIMEOUT).connect()).expect("a session");
    // A query makes each member look at the sessions.
    server.json(&["history"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let primary = runtime.block_on(server.cluster.primary()) - 1;
    (server, client, primary)
}

/// The outages that include this time. A loaded machine can cause additional ones.
fn outages_at(server: &Server, time_ms: u64) -> Vec<Value> {
    let history: Value = serde_json::from_str(&output(&server.endpoint, &["--json", "history"]).1).unwrap_or_default();
    let includes = |it: &&Value| it["start_ms"].as_u64() < Some(time_ms) && it["end_ms"].as_u64() > Some(time_ms);
    history["outages"].as_array().into_iter().flatten().filter(includes).cloned().collect()
}

/// Checks how the outage between two actions is reported. The actions receive the indexes of the backups.
fn assert_outage_reported(begin: fn(&mut Server, &[usize]), end: fn(&mut Server, &[usize])) {
    let (mut server, _client, primary) = with_short_lease();
    let backups = [(primary + 1) % 3, (primary + 2) % 3];
    let before_ms = now_ms();
    begin(&mut server, &backups);
    sleep(FAULT);
    let ended_ms = now_ms();
    end(&mut server, &backups);
    until("the outage is listed", || !outages_at(&server, ended_ms).is_empty());
    let outage = outages_at(&server, ended_ms).remove(0);
    assert_eq!((&outage["impact"], &outage["shortest_lease_ms"]), (&json!("lease_exceeded"), &json!(2000)));
    let [start_ms, end_ms] = ["start_ms", "end_ms"].map(|key| outage[key].as_u64().expect("a time"));
    assert!(start_ms.abs_diff(before_ms) < 2000, "{outage} began at {before_ms}");
    let text = server.text(&["history", "other/"]).replace('\n', " ");
    assert!(text.contains("outage of ") && text.contains("longer than the shortest lease in use"), "{text}");
    let line = format!("duration_ms={} shortest_lease_ms=2000", end_ms - start_ms);
    until("one member has logged it", || {
        (1..=3).filter(|id| server.cluster.read_log(*id).contains(&line)).count() == 1
    });
}

#[test]
fn an_outage_without_a_majority_is_reported() {
    assert_outage_reported(
        |server, backups| backups.iter().for_each(|member| server.kill(*member)),
        |server, backups| backups.iter().for_each(|member| server.restart(*member)),
    );
}

#[test]
fn an_outage_shorter_than_the_primarys_election_timeout_is_reported() {
    let (server, _client, primary) = with_short_lease();
    // With the default lease, the ticks after the outage add seconds of service time.
    let _other = server.connect();
    let backups = [(primary + 1) % 3, (primary + 2) % 3];
    // This pause raises the primary's election timeout.
    signal(&server, &backups[..1], Signal::STOP);
    sleep(FAULT / 2);
    signal(&server, &backups[..1], Signal::CONT);
    sleep(FAULT / 6);

    signal(&server, &backups, Signal::STOP);
    sleep(FAULT);
    let ended_ms = now_ms();
    signal(&server, &backups, Signal::CONT);
    until("the outage is listed", || !outages_at(&server, ended_ms - 500).is_empty());
}

#[test]
fn an_outage_with_all_members_paused_is_reported() {
    assert_outage_reported(
        |server, _| signal(server, &[0, 1, 2], Signal::STOP),
        |server, _| signal(server, &[0, 1, 2], Signal::CONT),
    );
}

#[test]
fn an_outage_with_all_members_killed_is_reported() {
    assert_outage_reported(
        |server, _| (0..3).for_each(|member| server.kill(member)),
        |server, _| (0..3).for_each(|member| server.restart(member)),
    );
}

#[test]
fn a_paused_primary_that_was_replaced_reports_no_outage() {
    let (server, _client, primary) = with_short_lease();
    signal(&server, &[primary], Signal::STOP);
    let client = server.connect();
    let served_ms = now_ms();
    sleep(FAULT / 2);
    signal(&server, &[primary], Signal::CONT);
    // The member would report it after a second.
    sleep(FAULT / 2);
    assert_eq!(outages_at(&server, served_ms), [Value::Null; 0]);
    block_on(client.close()).expect("the session ends");
}
