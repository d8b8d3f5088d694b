//! The web page in a real browser.

use lock_client::Mode;
use rustix::process::Signal;

use super::browser::Browser;
use super::caller::Service;
use crate::member;
use crate::program::NO_SERVER;
use crate::server::Server;

const ROWS: &str = "document.querySelectorAll('#rows tr')";
const HEALTH: &str = "document.getElementById('health').textContent";

#[test]
fn the_page_shows_a_fail_over_and_the_end_of_the_service() {
    let mut server = Server::start_members(3);
    let mut service = Service::start(&server.endpoint);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{HEALTH} === 'Healthy'"));
    let primary =
        page.value("[...document.querySelectorAll('.card')].findIndex((it) => it.textContent.includes('Primary'))");
    server.kill(usize::try_from(primary.as_u64().expect("a card")).expect("a small number"));
    page.wait("document.getElementById('events').textContent.includes('became primary')");
    page.wait(&format!("{HEALTH} === 'Some members are missing'"));
    page.wait("document.getElementById('members').textContent.includes('No answer')");
    assert_eq!(page.errors(), [""; 0]);
    service.process.0.kill().expect("it runs");
    page.wait(&format!("{HEALTH} === 'Disconnected'"));
}

#[test]
fn the_page_shows_a_silent_cluster() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{HEALTH} === 'Healthy'"));
    test_cluster::signal(server.cluster.pid(1), Signal::STOP);
    page.wait(&format!("{HEALTH} === 'Not serving'"));
    page.wait("document.getElementById('window').classList.contains('stale')");
    test_cluster::signal(server.cluster.pid(1), Signal::CONT);
    page.wait(&format!("{HEALTH} === 'Healthy'"));
}

#[test]
fn names_and_values_stay_text_and_a_forced_release_needs_the_token() {
    let server = Server::start();
    let client = server.connect();
    let guard = client.acquire("<b>&\"", Mode::Exclusive).expect("it is free");
    let service = Service::start(&server.endpoint);
    let session = service.open("<i>job", 60_000);
    let path = "/v1/locks?name=orders%2F42&value=%3Cimg%20src%3Dx%3E&wait=20s";
    assert_eq!(service.of(&session, "POST", path).0, 200);
    for (width, scheme) in [(1280, "light"), (1280, "dark"), (390, "light")] {
        let Some(page) = Browser::open(&service.url, width, scheme) else { return };
        page.wait(&format!("{ROWS}.length === 2"));
        assert_eq!(page.value(&format!("{ROWS}[0].querySelector('.name').textContent")), "<b>&\"");
        assert_eq!(page.value("document.querySelectorAll('#rows b, #rows i, #rows img').length"), 0);
        assert_eq!(page.value("document.documentElement.scrollWidth <= innerWidth"), true, "width {width}");
        assert_eq!(page.errors(), [""; 0]);
    }
    let Some(page) = Browser::open(&service.url, 390, "dark") else { return };
    page.value("document.getElementById('prefix').value = 'orders'");
    page.value("document.getElementById('prefix').dispatchEvent(new Event('input'))");
    page.wait(&format!("{ROWS}.length === 1"));
    page.value(&format!("{ROWS}[0].querySelector('.name').click()"));
    page.wait("document.getElementById('details').open");
    page.wait("document.getElementById('details').textContent.includes('<i>job')");
    page.value("document.getElementById('force-open').click()");
    for (token, expected) in [("wrong", "not the token"), (&service.token, "This lock was taken from <i>job")] {
        page.value(&format!("document.getElementById('force-token').value = '{token}'"));
        page.value("document.querySelector('#force .danger').click()");
        page.wait(&format!("document.getElementById('details').textContent.includes('{expected}')"));
    }
    drop(guard);
}

#[test]
fn a_forced_release_of_a_shared_lock_names_only_the_holder_that_loses_it() {
    let server = Server::start();
    let (one, other) = (server.connect(), server.connect());
    let guards = [&one, &other].map(|client| client.acquire("shared", Mode::Shared).expect("it is free"));
    let service = Service::start(&server.endpoint);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{ROWS}.length === 1"));
    page.value(&format!("{ROWS}[0].querySelector('.name').click()"));
    page.wait("document.getElementById('details').open");
    page.value("document.getElementById('force-open').click()");
    let text = page.value("document.getElementById('force-text').textContent");
    let text = text.as_str().expect("a text");
    assert!(!text.contains("more") && text.ends_with("The other holders keep it."), "{text}");
    drop(guards);
}

#[test]
fn a_refusal_is_shown_with_its_reason() {
    let service = Service::start(NO_SERVER);
    // Browsers resolve this name to the loopback address.
    let url = service.url.replace("127.0.0.1", "plumeria.localhost");
    let Some(page) = Browser::open(&url, 1280, "light") else { return };
    page.wait("document.getElementById('notices').textContent.includes('names another host than localhost')");
}

#[test]
fn a_hundred_thousand_locks_need_few_rows() {
    let members = member::start(&[1, 2]);
    let service = Service::start(&members.addresses.join(","));
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    page.wait(&format!("{ROWS}.length > 10"));
    let last = "document.querySelector('#rows tr:last-child .name').textContent";
    let scroll = "(document.getElementById('window').scrollTop = document.getElementById('window').scrollHeight)";
    // Step by step, so that the time limit of each wait is enough on a busy machine.
    for step in 1..=20 {
        page.wait(&format!("{scroll} && {last} >= '{:07}'", step * 5000));
    }
    assert_eq!(page.value(&format!("{ROWS}.length < 100")), true);
    page.value("document.getElementById('window').scrollTop = 0");
    page.wait(&format!("{ROWS}[0].querySelector('.name').textContent === '0000000'"));
    assert_eq!(page.errors(), [""; 0]);
}
