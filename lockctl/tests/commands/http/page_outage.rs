//! Tests for the web page's lists while the cluster has no majority.

use super::browser::Browser;
use super::reservations::connected;
use crate::program::until;
use crate::server::Server;

#[test]
fn during_an_outage_each_list_shows_only_its_own_rows_as_of_their_last_update() {
    let mut server = Server::start_members(3);
    let service = connected(&server);
    let [job, standby] = ["report", "standby"].map(|name| service.open(name, 600_000));
    assert_eq!(service.of(&job, "POST", "/v1/once?name=nightly&period=366d").0, 200);
    let _waits = service.wait_in_background(&standby, "/v1/locks?name=nightly");
    let Some(page) = Browser::open(&format!("{}/#list=jobs", service.url), 1280, "light") else { return };
    page.wait_for_text("#rows", "Running");
    until("the wait is long", || service.get("/v1/history?order=longest_waits")["records"][0].is_object());

    let primary = service.get("/v1/status")["primary"].as_u64().expect("a primary") as usize;
    for backup in (1..=3).filter(|id| *id != primary) {
        server.kill(backup - 1);
    }
    page.evaluate("window.outageMs = Date.now()");
    page.wait_for_text("#list-old", "Stale data");
    // We have to let time pass to see that a duration has stopped growing.
    page.wait("Date.now() > outageMs + 3000");
    let duration = page.text("#rows .number");
    page.wait("Date.now() > outageMs + 7000");
    assert_eq!(page.text("#rows .number"), duration);

    // The remaining member still answers history queries, but with nothing newer than the outage.
    page.evaluate("location.hash = 'list=waits'");
    page.wait_for_text("#rows", "standby");
    let times = "[-3, -2, -1, 0, 1, 2, 3].map((s) => new Date(outageMs + s * 1000).toLocaleTimeString('en-GB'))";
    page.wait(&format!("{times}.some((time) => document.getElementById('list-old').textContent.includes(time))"));

    // The service has no copy of the sessions, so this request waits for a primary.
    page.evaluate("location.hash = 'list=sessions'");
    page.wait_for_text("#empty:not([hidden])", "Loading");
    assert_eq!(page.text("#rows"), "");
    assert_eq!(page.text("#list-old"), "");
}
