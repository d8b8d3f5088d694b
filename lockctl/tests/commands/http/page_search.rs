//! Tests for what an operator can find on the web page, and what the page claims about it.

use super::browser::Browser;
use super::caller::{Process, Service};
use super::reservations::{borrow, call, connected};
use crate::program::{lockctl, until};
use crate::server::Server;

const NAMES: &str = "[...document.querySelectorAll('#rows td:first-child .name')].map((it) => it.textContent).join()";

/// Searches for `text`, and waits until the row with this name is the only one in the list.
fn assert_search_finds(page: &Browser, text: &str, name: &str) {
    page.search("no such row");
    page.wait_for_text("#empty:not([hidden])", "no such row");
    page.search(text);
    page.wait(&format!("{NAMES} === '{name}'"));
}

#[test]
fn each_run_shows_concurrent_waits_without_attributing_them_to_the_job() {
    let server = Server::start();
    let service = connected(&server);
    let [dump, first, inner, second, stranger] =
        ["pg-dump", "first", "migrate", "second", "stranger"].map(|name| service.open(name, 600_000));
    let begin = |session| assert_eq!(service.of(session, "POST", "/v1/once?name=nightly&period=366d").0, 200);
    let longest = || service.get("/v1/history?order=longest_waits")["records"][0].clone();
    service.acquire(&dump, "db/schema");
    begin(&first);
    let _waits = service.wait_in_background(&inner, "/v1/locks?name=db/schema");
    until("the wait is long", || longest()["client"] == "migrate");
    service.of(&dump, "DELETE", "/v1/session");
    until("the wait is over", || longest()["outcome"] == "granted");
    assert_eq!(service.of(&first, "PUT", "/v1/once?name=nightly").0, 200);
    service.of(&first, "DELETE", "/v1/session");
    until("the run is over", || service.get("/v1/locks?name=nightly")["locks"][0].is_null());
    server.text(&["delete-mark", "nightly"]);
    begin(&second);
    // Times in the history are sampled, so this wait begins only once the second run has lasted for a while.
    let is_long = |record: &serde_json::Value| record["kind"] == "hold" && record["client"] == "second";
    until("the run is long", || {
        service.get("/v1/history?name=nightly")["records"].as_array().is_some_and(|all| all.iter().any(is_long))
    });
    let _waits = service.wait_in_background(&stranger, "/v1/locks?name=db/schema");
    until("the unrelated wait is the longest", || longest()["client"] == "stranger");

    let Some(page) = Browser::open(&format!("{}/#lock=nightly", service.url), 1280, "light") else { return };
    page.wait_for_text("#run-waits .others", "stranger");
    page.wait_for_text("#run-waits .others", "does not record whether these belong to this job");
    page.click(".stretch.run.succeeded");
    page.wait_for_text("#run-waits .others", "for db/schema behind pg-dump");
    assert!(!page.text("#run-waits").contains("stranger"));
    assert_eq!(page.evaluate("document.querySelectorAll('#run-waits .own').length"), 0);
    page.evaluate("location.hash = 'list=waits&text=pg-dump'");
    page.wait_for_text("#rows", "migrate");
    assert_eq!(page.errors(), [""; 0]);
}

#[test]
fn a_search_finds_inner_waits_borrowed_reservations_copied_text_and_every_holder() {
    let server = Server::start();
    let service = connected(&server);
    let [dump, worker] = ["pg-dump", "worker"].map(|name| service.open(name, 600_000));
    let long_name = "x".repeat(255);
    service.acquire(&dump, "db/schema");
    service.acquire(&worker, &long_name);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };

    focus_stays_on_a_link_whose_row_moves(&page, &service, &worker);

    let inner = [env!("CARGO_BIN_EXE_lockctl"), "run", "--name", "migrate", "db/schema", "--", "true"];
    let mut outer = lockctl(&server.endpoint, &[&["run", "--name", "report", "nightly", "--"][..], &inner].concat());
    let outer = Process(outer.spawn().expect("it starts"));
    assert_search_finds(&page, &format!("report pid {}", outer.0.id()), "nightly");
    page.wait_for_text("#rows", "waiting for db/schema");
    assert_search_finds(&page, &page.text("#rows .who"), "nightly");
    page.click("#rows .name");
    page.wait_for_text("#details .chain", "its nested command migrate");
    page.wait_for_text("#details-content .notice", "Ultimately blocked by pg-dump");
    page.evaluate("location.hash = ''");

    assert_eq!(page.evaluate("document.getElementById('search').maxLength"), -1);
    assert_search_finds(&page, &long_name, &long_name);

    call(&service, "POST", "name=staging&holder=alice&for=60h&note=release-test", 200);
    let _borrowed = borrow(&server, "staging", "alice");
    assert_search_finds(&page, "alice", "staging");
    page.wait_for_text("#rows", "borrowed from alice: release-test 2 days 11 h left");

    for id in 0..53 {
        assert_eq!(service.of(&worker, "POST", &format!("/v1/semaphores?name=pool&limit=60&wait=20s&id={id}")).0, 200);
    }
    page.evaluate("location.hash = 'semaphore=pool'");
    page.click("#details-content .all");
    page.wait("document.querySelectorAll('.take').length === 53");
    assert_eq!(page.errors(), [""; 0]);
}

fn focus_stays_on_a_link_whose_row_moves(page: &Browser, service: &Service, session: &str) {
    page.wait_for_text("#rows", "db/schema");
    page.evaluate("document.querySelector('#rows .name').focus()");
    service.acquire(session, "a-new-row");
    page.wait_for_text("#rows .name", "a-new-row");
    assert_eq!(page.evaluate("document.activeElement.textContent"), "db/schema");
}

#[test]
fn an_exact_name_comes_first_in_every_list() {
    let server = Server::start();
    let service = connected(&server);
    let [longer, exact] = ["big-report", "report"].map(|name| {
        let session = service.open(name, 600_000);
        assert_eq!(service.of(&session, "POST", &format!("/v1/once?name={name}&period=366d")).0, 200);
        session
    });
    let _longest_wait = service.wait_in_background(&exact, "/v1/locks?name=big-report");
    until("the first wait is long", || service.get("/v1/history?order=longest_waits")["records"][0].is_object());
    let _shorter_wait = service.wait_in_background(&longer, "/v1/locks?name=report");
    until("both waits are long", || service.get("/v1/history?order=longest_waits")["records"][1].is_object());

    let Some(page) = Browser::open("about:blank", 1280, "light") else { return };
    for (list, column) in [("locks", "State"), ("jobs", "Schedule"), ("waits", "Waited"), ("sessions", "Lease")] {
        page.navigate(&format!("{}/#list={list}&text=Report", service.url));
        page.wait_for_text("#head", column);
        page.wait("document.querySelectorAll('#rows tr').length === 2");
        assert_eq!(page.text("#rows :is(.name, .client)"), "report", "{list}");
    }
}

#[test]
fn a_reservation_reads_as_a_noun_within_a_sentence() {
    let server = Server::start();
    let service = connected(&server);
    call(&service, "POST", "name=staging&holder=Ann&for=1h", 200);
    let _waits = service.wait_in_background(&service.open("deploy", 600_000), "/v1/locks?name=staging");
    until("the wait is long", || service.get("/v1/history?order=longest_waits")["records"][0].is_object());

    let Some(page) = Browser::open(&format!("{}/#lock=staging", service.url), 1280, "light") else { return };
    page.wait_for_text("#details-content .notice", "Ultimately blocked by a reservation for Ann");
    page.wait_for_text("#details .chain", "by a reservation for Ann");
    page.wait_for_text("#history .notice", "behind a reservation for Ann");
}
