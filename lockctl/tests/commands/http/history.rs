//! Tests for the history, over HTTP and on the web page.

use lock_client::Mode;
use lock_client::blocking::block_on;
use serde_json::json;

use super::browser::Browser;
use super::caller::Service;
use crate::program::until;
use crate::server::Server;

#[test]
fn after_a_restart_the_page_leads_from_a_job_to_the_holder_that_delayed_it() {
    let mut server = Server::start();
    let service = Service::start(&server.endpoint);
    let [admin, job] = ["<b>alice", "report"].map(|name| service.open(name, 60_000));
    let token = service.acquire(&admin, "db/schema&value=%3Ci%3EOPS-7");
    assert_eq!(service.of(&job, "POST", "/v1/once?name=nightly&period=366d").0, 200);
    let _waits = service.wait_in_background(&job, "/v1/locks?name=db/schema");
    let longest = || service.get("/v1/history?order=longest_waits")["records"][0].clone();
    until("the wait is long", || longest()["outcome"] == "ongoing");
    service.force("db/schema", token);
    service.of(&admin, "DELETE", "/v1/session");
    until("the wait is over", || longest()["outcome"] == "granted");
    assert_eq!(service.of(&job, "PUT", "/v1/once?name=nightly").0, 200);
    service.of(&job, "DELETE", "/v1/session");
    server.cluster.terminate(1);
    // The shortest outage that is reported.
    std::thread::sleep(std::time::Duration::from_secs(1));
    server.restart(0);
    block_on(server.connect().close()).expect("the session ends");
    until("the outage is listed", || service.get("/v1/history")["outages"] != json!([]));
    assert_eq!(longest()["blockers"][0]["client"], "<b>alice");
    for query in ["name=db", "name=db/schema&kind=semaphore", "since=3h&until=2h"] {
        assert_eq!(service.get(&format!("/v1/history?{query}"))["records"], json!([]), "{query}");
    }

    let Some(page) = Browser::open(&format!("{}/#list=jobs", service.url), 390, "dark") else { return };
    page.click("#rows .name");
    page.wait_for_text("#run-waits .own", "for db/schema behind <b>alice");
    page.click("#run-waits .name");
    page.wait_for_text("#history .notice", "<i>OPS-7");
    page.evaluate("location.reload()");
    page.wait(
        "['.stretch.wait', '.stretch.forced', '.axis .gap', '.axis .outage'].every((it) => document.querySelector(it))",
    );
    assert_eq!(
        page.evaluate("document.querySelector('.stretch.wait').offsetWidth > 10"),
        true,
        "the link keeps the zoom"
    );
    page.wait_for_text(".records", "Taken by force");
    page.wait_for_text("#history .outages", "Outage of");
    page.wait("document.getElementById('details').scrollWidth <= document.getElementById('details').clientWidth");
    page.evaluate("location.hash = 'list=waits&text=ALICE'");
    page.wait_for_text("#rows", "db/schema");
    assert_eq!(page.evaluate("document.querySelectorAll('b, i').length"), 0);
    assert_eq!(page.errors(), [""; 0]);
    page.evaluate("location.hash = 'lock=a&since=teatime'");
    page.wait_for_text("#history-problem", "teatime");
}

#[test]
fn the_kind_filter_applies_before_the_limit_and_paging_handles_equal_start_times() {
    let (server, client) = Server::serving();
    let service = Service::start(&server.endpoint);
    let _lock = block_on(client.acquire("a", Mode::Exclusive)).expect("it is free");
    let session = service.open("worker", 600_000);
    let names: String = (0..7).map(|number| format!("&name=set/{number}")).collect();
    assert_eq!(service.of(&session, "POST", &format!("/v1/locks?wait=20s{names}")).0, 200);
    for id in 0..5 {
        assert_eq!(service.of(&session, "POST", &format!("/v1/semaphores?name=a&limit=5&wait=20s&id={id}")).0, 200);
    }
    let count = |answer: &serde_json::Value| answer["records"].as_array().map_or(0, Vec::len);
    service.acquire(&session, "last");
    until("all holds are long", || count(&service.get("/v1/history?name=last")) == 1);
    let lock = service.get("/v1/history?name=a&kind=lock&limit=1");
    assert_eq!((&lock["records"][0]["resource"], &lock["more"]), (&json!("lock"), &json!(false)));

    let mut after = String::new();
    for (first, records) in [("set/6", 3), ("set/3", 3), ("set/0", 1)] {
        let answer = service.get(&format!("/v1/history?prefix=set/&order=number&limit=3&after={after}"));
        assert_eq!((&answer["records"][0]["name"], count(&answer)), (&json!(first), records));
        after = answer["next"].as_str().unwrap_or_default().to_owned();
    }
    assert_eq!(after, "");
    for query in ["order=number&after=7", "after=1.1.1.lock.a"] {
        assert_eq!(service.ask("GET", &format!("/v1/history?{query}"), &[], "").0, 400, "{query}");
    }

    let Some(page) = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light") else { return };
    let has_rows =
        |rows: usize| page.wait(&format!("document.querySelectorAll('.records tbody tr').length === {rows}"));
    has_rows(1);
    // With small pages, the test does not need a thousand records.
    page.evaluate(
        "void (fetch = ((real) => (path, options) => real(path.replace('limit=1000', 'limit=2'), options))(fetch))",
    );
    page.evaluate("location.hash = 'semaphore=a'");
    page.wait_for_text(".pages", "latest 2 records. Show earlier records");
    page.click(".pages a");
    page.wait_for_text(".pages", "2 earlier records. Show earlier records");
    page.click(".pages a");
    has_rows(1);
    page.wait_for_text(".pages", "1 earlier record. Back to the latest");
    // A different span starts on its first page.
    page.click("#history-span a");
    page.wait_for_text(".pages", "latest 2 records");
    assert_eq!(page.errors(), [""; 0]);
}
