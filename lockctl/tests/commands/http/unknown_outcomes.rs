//! Tests for unconfirmed changes, and for the web page during an outage.

use rustix::process::Signal;

use super::browser::Browser;
use super::caller::{Service, agent, ask};
use super::reservations::{call, connected};
use crate::program::{in_parallel, until};
use crate::server::Server;

#[test]
fn without_a_majority_changes_have_an_unknown_outcome_and_the_page_keeps_its_last_data() {
    let server = Server::start_members(3);
    let service = connected(&server);
    let [left, right] = ["left", "right"].map(|name| service.open(name, 600_000));
    service.acquire(&left, "a");
    service.acquire(&right, "b");
    let id = &call(&service, "POST", "name=staging&holder=alice&for=1h", 200)["id"];
    let page = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light");
    let _waits = [(&left, "b"), (&right, "a")]
        .map(|(session, name)| service.wait_in_background(session, &format!("/v1/locks?name={name}")));
    if let Some(page) = &page {
        page.wait_for_text("#deadlocks", "Possible deadlock");
        page.wait_for_text("#rows", "Reserved");
        page.click(".take");
    }

    let primary = service.get("/v1/status")["primary"].as_u64().expect("a primary") as usize;
    for backup in (1..=3).filter(|id| *id != primary) {
        test_cluster::signal(server.cluster.pid(backup), Signal::STOP);
    }
    if let Some(page) = &page {
        page.submit_token("force", &service.token);
    }
    let operator = format!("Bearer {}", service.token);
    let reservation = format!("/v1/reservations?id={id}");
    let changes = [
        ("POST", "/v1/force-release?name=c&token=1"),
        ("POST", "/v1/force-release?name=c&token=1&kind=semaphore"),
        ("DELETE", "/v1/marks?name=job"),
        ("POST", "/v1/reservations?name=c&holder=bob&for=1h"),
        ("PUT", &format!("{reservation}&for=2h")),
        ("DELETE", &reservation),
    ];
    let url = &service.url;
    let agent = agent();
    in_parallel(&changes, |(method, path)| {
        let answer = ask(&agent, url, method, path, &[("Authorization", &operator)], "");
        let (status, answer) = answer.expect("an answer");
        // The deletion first reads the mark, so it is never sent.
        if path.starts_with("/v1/marks") {
            assert!(status == 503 && answer["outcome"] == "not_executed", "{status} {answer}");
            return;
        }
        let says_so = answer["error"].as_str().is_some_and(|text| text.contains("may still take effect"));
        assert!(status == 503 && answer["outcome"] == "unknown" && says_so, "{method} {path}: {status} {answer}");
    });

    let Some(page) = page else { return };
    page.wait_for_text("#force-result", "The outcome is unknown");
    page.wait_for_text("#events", "Outcome unknown");
    assert_eq!(page.evaluate("document.getElementById('force').hidden"), true, "it must not offer to keep the lock");
    page.wait_for_text("#details-old", "Stale data");
    page.evaluate("location.hash = ''");
    until("the service knows that its copy is old", || service.get("/v1/search")["stale"] == true);
    page.reload();
    page.wait_for_text("#list-old", "Stale data: last updated");
    let updated = &service.get("/v1/search")["updated_ms"];
    let time = page.evaluate(&format!("new Date({updated}).toLocaleTimeString('en-GB')"));
    page.wait_for_text("#list-old", time.as_str().expect("a time"));
    page.wait_for_text("#rows", "Reserved");
    page.wait_for_text("#deadlocks", "Possible deadlock");
    page.wait_for_text("#deadlocks", "Showing the last result");
}

#[test]
fn the_form_notices_a_new_holder_forgets_the_token_and_sends_one_request_for_a_double_click() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let [old, new] = ["old", "new"].map(|name| service.open(name, 600_000));
    service.acquire(&old, "a");
    let Some(page) = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light") else { return };
    page.click(".take");
    page.evaluate("document.getElementById('force-token').value = 'secret'");
    page.click("#force-cancel");
    assert_eq!(page.evaluate("document.getElementById('force-token').value"), "");

    page.click(".take");
    service.of(&old, "DELETE", "/v1/session");
    service.acquire(&new, "a");
    page.wait_for_text("#force-text", "The holder has changed");
    assert_eq!(page.evaluate("document.getElementById('force-confirm').hidden"), true);

    page.wait_for_text(".holder", "new on");
    page.click(".take");
    page.evaluate("window.posts = 0");
    page.evaluate("void (fetch = ((real) => (path, it) => (posts += it.method === 'POST', real(path, it)))(fetch))");
    page.evaluate(&format!("document.getElementById('force-token').value = '{}'", service.token));
    page.evaluate("[1, 2].forEach(() => document.getElementById('force-confirm').click())");
    page.wait_for_text("#force-result", "This lock was taken from new");
    assert_eq!(page.evaluate("window.posts"), 1);
    assert_eq!(page.text("#events").matches("was taken").count(), 1);
}
