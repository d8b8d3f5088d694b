//! `lockctl history`.

use lock_client::Mode;
use serde_json::{Value, json};

use crate::job::Job;
use crate::program::{output, until};
use crate::server::Server;

/// Kind, process and outcome of each record, oldest first. Empty if no member answers.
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
    server.connect().close().expect("the session ends");
    let culprit = Job::spawn(&server, "--lease 60s --name \u{1b}[31mmigration db/schema");
    culprit.started();
    let job = Job::spawn(&server, "--lease 60s --name nightly db/schema");
    let (holder, waiter) = (culprit.pid(), job.pid());
    let ongoing = [json!(["hold", holder, "ongoing"]), json!(["wait", waiter, "ongoing"])];
    until("both uses are long", || records(&server.endpoint) == ongoing);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let primary = runtime.block_on(server.cluster.primary()) - 1;
    server.kill(primary);
    runtime.block_on(server.cluster.primary());
    culprit.end(0);
    job.started();
    job.end(0);
    let ended = [json!(["hold", holder, "released"]), json!(["wait", waiter, "granted"])];
    until("both uses have ended", || records(&server.endpoint).starts_with(&ended));
    let before = server.json(&["history", "--longest-waits"]);
    assert_eq!(before["unanswered"].as_array().map(Vec::len), Some(1));

    (0..3).filter(|member| *member != primary).for_each(|member| server.kill(member));
    (0..3).for_each(|member| server.restart(member));
    server.connect().close().expect("the session ends");
    // The former primary has missed the end, so the command has to find the other members.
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
    client.close().expect("the session ends");
    restart_with(&mut server, "--history-threshold=0s");
    let client = server.connect();
    drop(client.acquire("a", Mode::Shared).expect("it is free"));
    client.close().expect("the session ends");

    restart_with(&mut server, "--history-mib=0");
    server.connect().close().expect("the session ends");
    let (exit, _, stderr) = output(&server.endpoint, &["history"]);
    assert!(exit == 69 && stderr.contains("the history is off"), "{stderr}");

    restart_with(&mut server, "--history-mib=1");
    server.connect().close().expect("the session ends");
    assert_eq!(records(&server.endpoint), [json!(["hold", std::process::id(), "released"])]);

    server.kill(0);
    let (exit, _, stderr) = output(&server.endpoint, &["history"]);
    assert!(exit == 69 && stderr.contains("no member answered"), "{stderr}");
    let (exit, _, stderr) = output(&server.endpoint, &["history", "--since", "0200"]);
    assert!(exit == 2 && stderr.contains("\"0200\" is not a time"), "{stderr}");
}
