//! Tests for `lockctl why` and `lockctl deadlocks`.

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};
use serde_json::{Value, json};

use crate::http::caller::Process;
use crate::job::Job;
use crate::program::{TIMEOUT, exit_of, lockctl, until};
use crate::server::Server;

fn until_waiting(server: &Server, count: usize) {
    until("all wait", || server.json(&["why"]).as_array().map(Vec::len) == Some(count));
}

fn named(server: &Server, name: &str) -> LockClient {
    let builder = LockClient::builder([&server.endpoint]).name(name).lease(TIMEOUT * 3);
    block_on(builder.connect_timeout(TIMEOUT).connect()).expect("a session")
}

#[test]
fn the_chain_leads_from_a_job_through_a_lock_and_a_semaphore_to_the_process_that_blocks_it() {
    let server = Server::start();
    let middle = named(&server, "\u{1b}[31mmigration");
    assert_eq!(server.text(&["why"]), "no clients are waiting\n");
    let culprit = Job::spawn(&server, "--name backup --limit 1 disks");
    let token = culprit.wait_until_started().token;
    let guard = block_on(middle.acquire("deploy/web", Mode::Exclusive)).expect("it is free");
    let text = server.text(&["why", "deploy/web"]);
    assert!(text.starts_with("no clients are waiting for 'deploy/web'\n") && text.contains("migration"), "{text}");
    let waiting = std::thread::spawn(move || {
        drop(block_on(middle.semaphore("disks", 1).expect("a valid limit").acquire()).expect("a permit"));
        drop(guard);
        block_on(middle.close()).expect("the session ends");
    });
    let job = Job::spawn(&server, "--name nightly-build deploy/web");
    until_waiting(&server, 2);

    let chain = server.json(&["why", "deploy/web"]);
    let step = |step: &Value| {
        json!([step["depth"], step["kind"], step["name"], step["waiters"][0]["pid"], step["holders"][0]["pid"]])
    };
    let steps: Vec<Value> = chain["steps"].as_array().expect("a list").iter().map(step).collect();
    let own = std::process::id();
    assert_eq!(
        steps,
        [json!([0, "lock", "deploy/web", job.pid(), own]), json!([1, "semaphore", "disks", own, culprit.pid()])]
    );
    let [blocker] = &chain["blockers"].as_array().expect("a list")[..] else { panic!("one blocker: {chain}") };
    assert!(blocker["pid"] == culprit.pid() && blocker["token"] == token && blocker["slot"] == 0, "{blocker}");
    let text = server.text(&["why", "deploy/web"]);
    let last = text.lines().last().unwrap_or_default();
    assert!(last.starts_with("  backup (host ") && last.contains(&format!("pid {},", culprit.pid())), "{text}");
    assert!(!text.contains('\u{1b}') && !server.text(&["why"]).contains('\u{1b}'), "{text:?}");
    for search in ["nightly", "deploy", &job.pid().to_string()] {
        let text = server.text(&["why", search]);
        assert!(text.contains("  deploy/web  nightly-build") && !text.contains("disks"), "{text}");
    }
    assert_eq!(server.json(&["deadlocks"]), json!([]));

    culprit.end(0);
    job.wait_until_started();
    job.end(0);
    waiting.join().expect("it ends");
}

#[test]
fn two_clients_that_wait_for_each_other_are_listed_and_keep_waiting() {
    let server = Server::start();
    let clients = ["left", "right"].map(|name| named(&server, name));
    let guards = [(0, "a"), (1, "b")]
        .map(|(client, name)| block_on(clients[client].acquire(name, Mode::Exclusive)).expect("it is free"));
    let waits = [(0, "b"), (1, "a")].map(|(client, name)| {
        let client = clients[client].clone();
        std::thread::spawn(move || block_on(client.acquire(name, Mode::Exclusive)).is_ok())
    });
    until_waiting(&server, 2);
    let cycles = server.json(&["deadlocks"]);
    let [cycle] = &cycles.as_array().expect("a list")[..] else { panic!("one cycle: {cycles}") };
    let link = |link: &Value| format!("{} {} {}", link["waiter"]["client"], link["name"], link["blocker"]["client"]);
    let mut links: Vec<String> = cycle["links"].as_array().expect("a list").iter().map(link).collect();
    links.sort();
    assert_eq!(links, [r#""left" "b" "right""#, r#""right" "a" "left""#]);
    assert!(server.text(&["why", "a"]).contains("possible deadlock"));
    assert_eq!(server.text(&["deadlocks", "a"]), "no deadlocks found\n");
    assert!(guards.iter().all(|guard| guard.is_valid()) && !waits.iter().any(|wait| wait.is_finished()));
    drop(guards);
    assert!(waits.into_iter().all(|wait| wait.join().expect("it ends")));
}

#[test]
fn the_lock_name_or_process_id_of_a_job_leads_to_the_holder_that_blocks_its_inner_run() {
    let server = Server::start();
    let culprit = Job::spawn(&server, "--name pg-dump db/schema");
    culprit.wait_until_started();
    let inner = [env!("CARGO_BIN_EXE_lockctl"), "run", "--name", "migrate", "db/schema", "--", "true"];
    let mut outer = lockctl(&server.endpoint, &[&["run", "--name", "report", "nightly", "--"][..], &inner].concat());
    let mut outer = Process(outer.spawn().expect("it starts"));
    until_waiting(&server, 1);

    for job in ["nightly", "report", &outer.0.id().to_string()] {
        let chain = server.json(&["why", job]);
        let step = &chain["steps"][0];
        assert_eq!(
            json!([step["depth"], step["name"], step["waiters"][0]["client"]]),
            json!([1, "db/schema", "migrate"])
        );
        assert_eq!(chain["blockers"][0]["pid"], culprit.pid());
        let text = server.text(&["why", job]);
        assert!(text.contains("waiting:\n") && text.contains("pg-dump") && !text.contains("no client"), "{text}");
    }
    assert!(server.text(&["why", "repo"]).contains("  db/schema  migrate"));
    assert_eq!(server.json(&["why", "pg-dump"])["steps"], json!([]));
    culprit.end(0);
    assert_eq!(exit_of(&mut outer.0), Some(0));
}
