//! Tests for the web page in a real browser.

use lock_client::Mode;
use lock_client::blocking::block_on;
use rustix::process::Signal;
use test_size::short_or_long;

use super::browser::Browser;
use super::caller::{Process, Service};
use crate::program::{NO_SERVER, lockctl, until};
use crate::server::Server;

const ROWS: &str = "document.querySelectorAll('#rows tr')";
const DETAILS: &str = "document.getElementById('details').textContent";
const HEALTH: &str = "document.getElementById('health').textContent";

#[test]
fn the_page_shows_a_failover_and_the_services_shutdown() {
    let mut server = Server::start_members(3);
    let mut service = Service::start(&server.endpoint);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{HEALTH} === 'Healthy'"));
    let primary =
        page.evaluate("[...document.querySelectorAll('.card')].findIndex((it) => it.textContent.includes('Primary'))");
    server.kill(usize::try_from(primary.as_u64().expect("a card")).expect("a small number"));
    page.wait("document.getElementById('events').textContent.includes('became primary')");
    page.wait(&format!("{HEALTH} === 'Some members are missing'"));
    page.wait("document.getElementById('members').textContent.includes('No answer')");
    assert_eq!(page.errors(), [""; 0]);
    service.process.0.kill().expect("it runs");
    page.wait(&format!("{HEALTH} === 'Disconnected'"));
}

#[test]
fn the_page_shows_an_unresponsive_cluster() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{HEALTH} === 'Healthy'"));
    page.wait_for_text("#empty", "No locks are held");
    test_cluster::signal(server.cluster.pid(1), Signal::STOP);
    page.wait(&format!("{HEALTH} === 'Not serving'"));
    assert_eq!(page.evaluate("document.getElementById('window').classList.contains('stale')"), true);
    page.wait_for_text("#list-old", "Stale data");
    test_cluster::signal(server.cluster.pid(1), Signal::CONT);
    page.wait(&format!("{HEALTH} === 'Healthy' && document.getElementById('list-old').textContent === ''"));
}

#[test]
fn the_page_distinguishes_two_clusters_from_an_outage() {
    let [(first, _), (mut second, _)] = [Server::serving(), Server::serving()];
    let service = Service::start(&format!("{},{}", first.endpoint, second.endpoint));
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{HEALTH} === 'Unsafe'"));
    page.wait_for_text("#notices", "2 clusters are active");
    page.wait("document.getElementById('list-old').textContent === ''");
    second.kill(0);
    page.wait_for_text("#events", "The cluster is available");
}

#[test]
fn names_and_values_are_rendered_as_text_and_a_forced_release_needs_the_token() {
    let server = Server::start();
    let client = server.connect();
    let guard = block_on(client.acquire("<b>&\"", Mode::Exclusive)).expect("it is free");
    let service = Service::start(&server.endpoint);
    // The test does not renew this session, so its lease must outlast the browser's startup.
    let session = service.open("<i>job", 600_000);
    let path = "/v1/locks?name=orders%2F42&value=%3Cimg%20src%3Dx%3E&wait=20s";
    assert_eq!(service.of(&session, "POST", path).0, 200);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    for (width, scheme) in [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")] {
        page.emulate(width, scheme);
        page.wait(&format!("{ROWS}.length === 2"));
        assert_eq!(page.evaluate(&format!("{ROWS}[0].querySelector('.name').textContent")), "<b>&\"");
        assert_eq!(page.evaluate("document.querySelectorAll('#rows b, #rows i, #rows img').length"), 0);
        page.wait(&format!("document.documentElement.scrollWidth <= {width}"));
        assert_eq!(page.errors(), [""; 0]);
    }
    page.search("<I>JO");
    page.wait(&format!("{ROWS}.length === 1"));
    page.evaluate(&format!("{ROWS}[0].querySelector('.name').click()"));
    page.wait(&format!("{DETAILS}.includes('Value: <img src=x>')"));
    page.evaluate("document.querySelector('.take').click()");
    for (token, expected) in
        [("wrong", "That is not this service"), (&service.token, "This lock was taken from <i>job")]
    {
        page.evaluate(&format!("document.getElementById('force-token').value = '{token}'"));
        page.evaluate("document.querySelector('#force .danger').click()");
        page.wait(&format!("document.getElementById('details').textContent.includes('{expected}')"));
    }
    drop(guard);
}

#[test]
fn a_forced_release_of_a_shared_lock_names_only_the_holder_that_loses_it() {
    let server = Server::start();
    let one = server.connect();
    let other = server.connect();
    let guards = [&one, &other].map(|client| block_on(client.acquire("shared", Mode::Shared)).expect("it is free"));
    let service = Service::start(&server.endpoint);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{ROWS}.length === 1"));
    page.evaluate(&format!("{ROWS}[0].querySelector('.name').click()"));
    page.wait("document.querySelectorAll('.take').length === 2");
    page.evaluate("document.querySelector('.take').click()");
    let text = page.evaluate("document.getElementById('force-text').textContent");
    let text = text.as_str().expect("a text");
    assert!(!text.contains(", ") && text.ends_with("The other holders are not affected."), "{text}");
    drop(guards);
}

#[test]
fn a_refusal_is_shown_with_its_reason() {
    let service = Service::start(NO_SERVER);
    // Browsers resolve this name to the loopback address.
    let url = service.url.replace("127.0.0.1", "plumeria.localhost");
    let Some(page) = Browser::open(&url, 1280, "light") else { return };
    page.wait("document.getElementById('notices').textContent.includes('must be localhost')");
}

#[test]
fn among_many_locks_the_page_leads_from_a_waiting_job_to_the_process_that_blocks_it() {
    let server = Server::start();
    let client = server.connect();
    let count = short_or_long(1280, 100_032);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let set = |first| (first..first + 64).map(|number| (format!("files/{number:06}"), Mode::Exclusive));
    let sets = (0..count).step_by(64).map(|first| runtime.block_on(client.acquire_all(set(first))));
    let _guards = sets.collect::<Result<Vec<_>, _>>().expect("they are free");
    let service = Service::start(&server.endpoint);
    let long_name = "deploy-of-the-billing-database@ci-runner-0042.eu-west-1.example.org/lockctl";
    let [job, middle, last] = ["nightly-report", "encoder", long_name].map(|name| service.open(name, 120_000));
    let permit = "/v1/semaphores?name=zone%2Fgpu&limit=1";
    assert_eq!(service.of(&middle, "POST", permit).0, 200);
    service.acquire(&last, "zone/schema");
    assert_eq!(service.of(&last, "POST", "/v1/once?name=vacuum&period=366d").0, 200);
    let _waits =
        [service.wait_in_background(&job, permit), service.wait_in_background(&middle, "/v1/locks?name=zone/schema")];

    let Some(page) = Browser::open(&service.url, 1366, "light") else { return };
    let first_names =
        format!("[...{ROWS}].slice(0, 3).map((row) => row.querySelector('.name').textContent).sort().join()");
    page.wait(&format!("{first_names} === 'files/000000,zone/gpu,zone/schema'"));
    assert_eq!(
        page.evaluate("[...document.querySelectorAll('td')].every((it) => it.scrollWidth <= it.clientWidth)"),
        true
    );
    page.evaluate("document.querySelector('#count a').click()");
    page.wait(&format!("{ROWS}[0].textContent.includes('files/000048')"));
    page.evaluate("document.querySelector('#head a').click()");
    page.wait(&format!("{ROWS}[0].textContent.includes('files/000000')"));
    page.search("NIGHTLY");
    page.wait(&format!("{ROWS}.length === 1"));
    page.evaluate(&format!("{ROWS}[0].querySelector('.name').click()"));
    page.wait(&format!("{DETAILS}.includes('Ultimately blocked by {long_name} on')"));
    assert_eq!(page.evaluate("location.hash.includes('semaphore=zone%2Fgpu')"), true);

    let _closes_the_cycle = service.wait_in_background(&last, permit);
    page.wait(&format!(
        "{DETAILS}.includes('Requested by {long_name}') && {DETAILS}.includes('waiting for each other')"
    ));
    page.wait("document.getElementById('deadlocks').textContent.includes('Possible deadlock')");
    for (place, text) in [("list=sessions&text=encoder", "2 min"), ("list=marks", "vacuum")] {
        page.evaluate(&format!("location.hash = '{place}'"));
        page.wait(&format!("!document.getElementById('details').open && {ROWS}.length === 1 && {ROWS}[0].textContent.includes('{text}')"));
    }
    until("all are counted", || service.get("/v1/search?text=files/")["total"] == count);
    assert_eq!(page.errors(), [""; 0]);
}

#[test]
fn the_page_counts_waiting_permits_and_follows_the_wait_of_an_inner_run() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let [admin, job] = ["admin", "job"].map(|name| service.open(name, 120_000));
    let permit = "/v1/semaphores?name=gpu&limit=1";
    service.acquire(&admin, "b&value=OPS-7");
    assert_eq!(service.of(&admin, "POST", permit).0, 200);
    let Some(page) = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light") else { return };
    let inner = [env!("CARGO_BIN_EXE_lockctl"), "run", "--name", "inner", "b", "--", "true"];
    let mut outer = lockctl(&server.endpoint, &[&["run", "--name", "outer", "a", "--"][..], &inner].concat());
    let _outer = Process(outer.spawn().expect("it starts"));
    until("the inner run waits", || service.waiters("locks", "b") == ["inner"]);
    let _waits = [permit, "/v1/locks?name=a"].map(|path| service.wait_in_background(&job, path));
    page.wait_for_text("#figures", "Waiting3");
    page.wait_for_text("#details .chain", "its nested command inner");
    page.wait_for_text("#details-content .notice", "Ultimately blocked by admin");
    page.wait_for_text("#details-content .notice", "OPS-7");
    let _closes_the_cycle = service.wait_in_background(&admin, "/v1/locks?name=a");
    page.wait_for_text("#deadlocks", "started by outer");
    page.wait_for_text("#deadlocks", "held by admin OPS-7");
}
