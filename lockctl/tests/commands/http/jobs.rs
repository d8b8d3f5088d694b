//! Tests for jobs and their outcomes, over HTTP and on the web page.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode, Once, Period, Retry, Run, RunOutcome, RunRequest, Schedule};
use serde_json::json;
use test_size::short_or_long;

use super::browser::Browser;
use super::caller::Service;
use crate::once::{just_before_period, latest_run};
use crate::program::until;
use crate::server::Server;

const HOUR: Duration = Duration::from_secs(3600);

/// Starts the run of an hourly job that was due some hours ago.
async fn begin(client: &LockClient, name: &str, hours_ago: u32) -> Run {
    let period = Period::containing(SystemTime::now() - HOUR * hours_ago, HOUR, Duration::ZERO).expect("a period");
    let schedule =
        Schedule { expression: "0 * * * *".into(), time_zone: "UTC".into(), next_start_ms: period.until_ms() };
    match client.run_once_with(name, RunRequest::new(period, Retry::Never).with_schedule(schedule)).await {
        Ok(Once::Run(run)) => run,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_request_just_before_a_period_waits_for_it_even_beyond_the_lease_of_its_session() {
    let (server, _client) = Server::serving();
    let service = Service::start_without_token(&server.endpoint);
    service.get("/v1/locks");
    let start = just_before_period(Duration::from_secs(10));
    let session = service.open("early", 500);
    let (status, answer) = service.of(&session, "POST", "/v1/once?name=job&period=10s");
    assert!(status == 200 && SystemTime::now() >= start, "{status} {answer}");
    assert_eq!(UNIX_EPOCH + Duration::from_millis(latest_run(&server, "job").run.period.from_ms()), start);
}

#[test]
fn a_request_that_is_abandoned_while_it_waits_leaves_the_period_to_others_or_to_its_retry() {
    let (server, client) = Server::serving();
    let service = Service::start(&server.endpoint);
    let [hasty, other] = ["hasty", "other"].map(|name| service.open(name, 60_000));
    for (name, next) in [("a", &other), ("b", &hasty)] {
        let path = format!("/v1/once?name={name}&period=366d");
        let guard = block_on(client.acquire(name, Mode::Exclusive)).expect("it is free");
        let request = service.send_in_background(&hasty, &path);
        until("it waits", || service.waiters("locks", name) == ["hasty"]);
        drop(request);
        until("it has left", || service.waiters("locks", name).is_empty());
        drop(guard);
        assert_eq!(service.of(next, "POST", &path).0, 200);
    }
}

#[test]
fn a_run_over_http_records_its_outcome_and_a_skip_shows_the_holders_value() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let [one, other] = ["one", "other"].map(|name| service.open(name, 60_000));
    service.acquire(&one, "connected");
    let job = |name: &str| service.get(&format!("/v1/jobs?name={name}"))["jobs"][0].clone();
    let start = |session, name: &str| service.of(session, "POST", &format!("/v1/once?name={name}&period=366d"));
    for (name, report, expected) in [
        ("a", "", json!(["succeeded", null])),
        ("b", "&status=0", json!(["succeeded", null])),
        ("c", "&status=3", json!(["failed", 3])),
        ("d", "&failed", json!(["failed", null])),
    ] {
        assert_eq!(start(&one, name).0, 200);
        assert_eq!(service.of(&one, "PUT", &format!("/v1/once?name={name}&failed&status=0")).0, 400);
        assert_eq!(job(name)["outcome"], "running");
        assert_eq!(service.of(&one, "PUT", &format!("/v1/once?name={name}{report}")).0, 200);
        assert_eq!(json!([job(name)["outcome"], job(name)["status"]]), expected);
    }
    assert_eq!(service.get("/v1/jobs?limit=3")["more"], true);

    assert_eq!(start(&one, "silent").0, 200);
    assert_eq!(service.of(&one, "PUT", "/v1/locks?name=silent&value=OPS-7").0, 200);
    assert_eq!(start(&other, "silent").1["holder"]["value"], "OPS-7");
    assert_eq!(service.of(&one, "DELETE", "/v1/locks?name=silent").0, 200);
    until("a release alone is no failure", || job("silent")["outcome"] == "unknown");

    let dying = service.open("dying", 2000);
    assert_eq!(start(&dying, "crash").0, 200);
    until("the run of a dead caller is lost", || job("crash")["outcome"] == "lost");
}

#[test]
fn among_many_marks_the_page_lists_troubled_jobs_first_and_a_search_leads_to_a_job() {
    let (server, client) = Server::serving();
    let count = short_or_long(1100, 12_000);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let _runs = runtime.block_on(async {
        let year = Period::containing(SystemTime::now(), HOUR * 24 * 366, Duration::ZERO).expect("a period");
        let mark = async |number: usize| {
            drop(client.run_once(format!("order/{number:05}"), year, Retry::Never).await.expect("a run"))
        };
        for first in (0..count).step_by(100) {
            join_all((first..first + 100).map(mark)).await;
        }
        begin(&client, "z/<b>invoices", 0).await.end(RunOutcome::Failed { status: Some(3) }).await.expect("stored");
        begin(&client, "z/late", 3).await.succeeded().await.expect("stored");
        [begin(&client, "z/stuck", 3).await, begin(&client, "z/busy", 0).await]
    });
    let service = Service::start(&server.endpoint);
    until("all jobs are read", || service.get("/v1/search?list=jobs")["total"] == (count + 4).min(10_000));
    assert_eq!(service.get("/v1/search?list=jobs&text=order/00000")["total"], 1);

    let Some(page) = Browser::open(&format!("{}/#list=jobs", service.url), 1280, "light") else { return };
    let outcomes = "[...document.querySelectorAll('#rows td:nth-child(2)')].slice(0, 5).map((it) => it.textContent)";
    page.wait(&format!(
        "{outcomes}.join('|') === 'Hung Overdue|Failed, status 3|Succeeded Overdue|Running|Not reported'"
    ));
    page.click("#rows .name");
    page.wait_for_text("#job", "Hung");
    page.evaluate("location.hash = ''");
    page.wait("!document.getElementById('details').open");
    page.search("INVOICE");
    page.wait_for_text("#elsewhere", "z/<b>invoices Failed, status 3");
    page.click("#elsewhere .name");
    page.wait_for_text("#job", "Failed, status 3");
    page.wait_for_text("#job", "0 * * * * UTC");
    assert_eq!(page.errors(), [""; 0]);
}
