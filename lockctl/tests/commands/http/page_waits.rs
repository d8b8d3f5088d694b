//! Tests for what the web page says about past waits.

use lock_client::Mode;
use serde_json::Value;
use test_size::short_or_long;

use super::browser::Browser;
use super::caller::{Process, Service};
use super::reservations::connected;
use crate::program::{lockctl, until};
use crate::server::Server;

/// Waits until a lock's history contains such a record, which takes a second for holds and waits.
fn until_recorded(service: &Service, name: &str, client: &str, kind: &str) {
    let is_wanted = |record: &Value| record["client"] == client && record["kind"] == kind;
    until(&format!("the history has a {kind} by {client}"), || {
        let history = service.get(&format!("/v1/history?name={name}"));
        history["records"].as_array().is_some_and(|records| records.iter().any(is_wanted))
    });
}

#[test]
fn a_run_that_started_late_shows_its_own_wait_rather_than_that_of_a_standby() {
    let server = Server::start();
    let service = connected(&server);
    let [admin, standby] = ["admin", "standby"].map(|name| service.open(name, 600_000));
    service.acquire(&admin, "nightly");
    let job = ["run", "--name", "report", "--once-per", "366d", "--wait", "1m", "nightly", "--", "sleep", "60"];
    let _job = Process(lockctl(&server.endpoint, &job).spawn().expect("it starts"));
    until("the job waits", || service.waiters("locks", "nightly") == ["report"]);
    let _stands_by = service.wait_in_background(&standby, "/v1/locks?name=nightly");
    until_recorded(&service, "nightly", "standby", "wait");
    service.of(&admin, "DELETE", "/v1/session");
    until_recorded(&service, "nightly", "report", "hold");

    let Some(page) = Browser::open(&format!("{}/#lock=nightly", service.url), 390, "light") else { return };
    page.wait_for_text("#run-waits .own li", "for nightly behind admin");
    page.wait_for_text("#run-waits .own li", "before the run could start");
    assert!(page.text("#run-waits .own li").starts_with("report"));
    assert!(!page.text("#run-waits").contains("No waits"));
    page.wait_for_text("#history .notice.plain", "Longest wait by any client: standby");

    let summary = "document.querySelector('#run-waits .own')?.getBoundingClientRect()";
    let is_in_view = format!("{summary}.top > 0 && {summary}.bottom < innerHeight");
    assert_eq!(page.evaluate(&is_in_view), false, "opening the details must not scroll");
    page.click(".stretch.run");
    page.wait(&is_in_view);
    assert_eq!(page.errors(), [""; 0]);
}

#[test]
fn a_search_finds_a_wait_behind_thousands_of_holds_and_then_reads_only_what_is_new() {
    let server = Server::start();
    let service = connected(&server);
    let [admin, patient, first, second] =
        ["admin", "patient", "brief-1", "brief-2"].map(|name| service.open(name, 600_000));
    service.acquire(&admin, "db");
    // This wait stays the longest one for the name, so only a search can find the others.
    let _longest_wait = service.wait_in_background(&patient, "/v1/locks?name=db");
    until("the first wait has begun", || service.waiters("locks", "db") == ["patient"]);
    let wait = service.wait_in_background(&first, "/v1/locks?name=db");
    until_recorded(&service, "db", "brief-1", "wait");
    drop(wait);

    let client = server.connect();
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let set = |first| (first..first + 64).map(|number| (format!("files/{number:06}"), Mode::Exclusive));
    let starts = (0..short_or_long(5120, 25_600)).step_by(64);
    let _guards: Vec<_> = starts.map(|first| runtime.block_on(client.acquire_all(set(first))).expect("free")).collect();
    service.acquire(&admin, "last");
    until_recorded(&service, "last", "admin", "hold");
    assert_eq!(service.ask("GET", "/v1/history?skip_to_wait", &[], "").0, 400);

    let Some(page) = Browser::open(&format!("{}/#list=waits", service.url), 1280, "light") else { return };
    page.wait_for_text("#rows", "patient");
    page.add_latency(1000);
    page.search("brief");
    page.wait("document.querySelectorAll('#rows tr').length === 0");
    assert_eq!(page.text("#empty"), "Loading");
    page.add_latency(0);
    page.wait_for_text("#rows", "brief-1");

    page.evaluate("window.paths = []");
    page.evaluate("void (fetch = ((real) => (path, options) => (paths.push(path), real(path, options)))(fetch))");
    let _new_wait = service.wait_in_background(&second, "/v1/locks?name=db");
    page.wait_for_text("#rows", "brief-2");
    page.wait_for_text("#rows", "brief-1");
    let rereads = page.evaluate("paths.filter((it) => it.includes('since=24h') && it.includes('order=number'))");
    assert_eq!(rereads, Value::Array(Vec::new()));
    assert_eq!(page.errors(), [""; 0]);
}

#[test]
fn a_wait_with_more_blockers_than_the_history_records_says_so() {
    let server = Server::start();
    let service = connected(&server);
    for (name, readers) in [("few", 2), ("many", 5)] {
        for _ in 0..readers {
            service.acquire(&service.open("reader", 600_000), &format!("{name}&mode=shared"));
        }
    }
    let _waits = ["few", "many"]
        .map(|name| service.wait_in_background(&service.open("writer", 600_000), &format!("/v1/locks?name={name}")));
    for name in ["few", "many"] {
        until_recorded(&service, name, "writer", "wait");
    }

    let Some(page) = Browser::open(&format!("{}/#list=waits", service.url), 1280, "light") else { return };
    page.wait_for_text("#rows", "and possibly others");
    assert_eq!(page.text("#rows").matches("and possibly others").count(), 1);
    page.evaluate("location.hash = 'lock=many'");
    page.wait_for_text("#history .notice", "and possibly others");
}
