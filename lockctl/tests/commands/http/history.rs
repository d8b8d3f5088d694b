//! The history, over HTTP and on the web page.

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
    server.restart(0);
    assert_eq!(longest()["blockers"][0]["client"], "<b>alice");
    for query in ["name=db", "name=db/schema&kind=semaphore", "since=3h&until=2h"] {
        assert_eq!(service.get(&format!("/v1/history?{query}"))["records"], json!([]), "{query}");
    }

    let Some(page) = Browser::open(&format!("{}/#list=jobs", service.url), 390, "dark") else { return };
    page.click("#rows .name");
    page.shows("#job-waits", "for db/schema behind <b>alice");
    page.click("#job-waits .name");
    page.shows("#history .notice", "<i>OPS-7");
    page.value("location.reload()");
    page.wait("['.stretch.wait', '.stretch.forced', '.axis .gap'].every((it) => document.querySelector(it))");
    assert_eq!(page.value("document.querySelector('.stretch.wait').offsetWidth > 10"), true, "the link keeps the zoom");
    page.shows(".records", "Taken by force");
    page.wait("document.getElementById('details').scrollWidth <= document.getElementById('details').clientWidth");
    page.value("location.hash = 'list=waits&text=ALICE'");
    page.shows("#rows", "db/schema");
    assert_eq!(page.value("document.querySelectorAll('b, i').length"), 0);
    assert_eq!(page.errors(), [""; 0]);
    page.value("location.hash = 'lock=a&since=teatime'");
    page.shows("#history-problem", "teatime");
}
