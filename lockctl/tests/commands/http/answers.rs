//! Tests for the API's locks, events and error responses.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use lock_client::blocking::block_on;
use rustix::process::Signal;
use serde_json::json;

use super::caller::{Events, Service};
use crate::program::{NO_SERVER, until};
use crate::server::Server;

#[test]
fn a_dead_caller_loses_its_lock_and_the_next_one_has_a_greater_token() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let dead = service.open("dead", 500);
    let token = service.acquire(&dead, "a");
    let next = service.open("next", 10_000);
    assert!(service.acquire(&next, "a") > token);
    assert_eq!(service.of(&dead, "PUT", "/v1/session").0, 410);
    assert_eq!(service.of(&dead, "DELETE", "/v1/locks?name=a").0, 410);
    assert_eq!(service.of(&next, "PUT", "/v1/session").1["held"][0]["name"], "a");
}

#[test]
fn a_lock_that_another_application_has_only_cached_is_free() {
    let server = Server::start();
    let client = server.connect();
    drop(block_on(client.acquire("a", lock_client::Mode::Exclusive)).expect("it is free"));
    let service = Service::start(&server.endpoint);
    let session = service.open("x", 10_000);
    service.acquire(&session, "warm-up");
    let began = std::time::Instant::now();
    let (status, answer) = service.of(&session, "POST", "/v1/locks?name=a");
    // The other client has 250 ms to release the lock, which a busy machine can miss.
    assert!(status == 200 || (status == 409 && began.elapsed().as_millis() >= 250), "{answer}");
    let holders = || block_on(client.inspect("a")).expect("an answer").holders;
    until("the cached lock is released", || holders().iter().all(|holder| holder.session != client.session()));
}

#[test]
fn a_request_that_waits_gets_the_lock_when_it_is_released() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let one = service.open("one", 10_000);
    let other = service.open("other", 10_000);
    let token = service.acquire(&one, "a");
    thread::scope(|scope| {
        let waits = scope.spawn(|| service.acquire(&other, "a"));
        until("it waits", || service.waiters("locks", "a") == ["other"]);
        assert_eq!(service.of(&one, "DELETE", "/v1/locks?name=a").0, 200);
        assert!(waits.join().expect("it gets the lock") > token);
    });
}

#[test]
fn events_report_the_state_and_then_each_change() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let session = service.open("web-1", 10_000);
    service.acquire(&session, "leader-election-test");
    let mut events = Events::follow(&service, "name=leader");
    assert_eq!(events.next("state")["locks"], json!([]));
    let path = "/v1/locks?name=leader&value=10.0.0.7&wait=20s";
    assert_eq!(service.of(&session, "POST", path).0, 200);
    events.wait(|lock| lock["holders"][0]["value"] == "10.0.0.7");
    assert_eq!(service.of(&session, "PUT", "/v1/locks?name=leader&value=10.0.0.8").0, 200);
    events.wait(|lock| lock["holders"][0]["value"] == "10.0.0.8");
    let read = |name| service.get(&format!("/v1/locks?name={name}"))["locks"].clone();
    assert_eq!((&read("leader")[0]["holders"][0]["value"], read("lead")), (&json!("10.0.0.8"), json!([])));
    assert_eq!(service.of(&session, "DELETE", "/v1/session").0, 200);
    events.wait(|lock| lock["holders"] == json!([]));
}

#[test]
fn events_without_waiters_are_sent_only_when_the_holders_change() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    for (kind, path) in [("lock", "/v1/locks?name=leader"), ("semaphore", "/v1/semaphores?name=leader&limit=1")] {
        let [first, second] = ["first", "second"].map(|name| service.open(name, 60_000));
        assert_eq!(service.of(&first, "POST", &format!("{path}&wait=20s")).0, 200);
        let mut events = Events::follow(&service, &format!("kind={kind}&name=leader&waiters=false"));
        let list = format!("{kind}s");
        assert_eq!(events.next("state")[&list][0].get("waiters"), None);

        let _waits = service.wait_in_background(&second, path);
        until("it waits", || service.waiters(&list, "leader") == ["second"]);
        assert_eq!(service.of(&first, "DELETE", "/v1/session").0, 200);
        let next = events.next(kind);
        assert!(next[kind].get("waiters").is_none() && next[kind]["holders"][0]["client"] != "first", "{next}");
    }
}

#[test]
fn events_report_when_the_cluster_stops_responding_and_when_it_is_back() {
    let server = Server::start();
    let service = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "4s"]);
    until("the service is connected", || service.ask("GET", "/v1/locks", &[], "").0 == 200);
    let mut events = Events::follow(&service, "");
    events.next("state");
    test_cluster::signal(server.cluster.pid(1), Signal::STOP);
    events.next("silent");
    test_cluster::signal(server.cluster.pid(1), Signal::CONT);
    assert!(events.0.any(|line| line == "event: resumed"));

    let alone = Service::start_with(NO_SERVER, "127.0.0.1:0", &["--lease", "500ms"]);
    Events::follow(&alone, "").next("silent");
}

#[test]
fn events_name_the_callers_that_hold_a_lock() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let one = service.open("web-1", 60_000);
    let other = service.open("web-2", 60_000);
    let mut events = Events::follow(&service, "");
    events.next("state");
    for number in 0..20 {
        let name = format!("leader/{number}");
        service.acquire(&one, &format!("{name}&mode=shared"));
        events.wait(|lock| lock["name"] == *name && lock["holders"][0]["client"] == "web-1");
        service.acquire(&other, &format!("{name}&mode=shared"));
        events.wait(|lock| lock["holders"][0]["client"] == "web-1" && lock["holders"][1]["client"] == "web-2");
        assert_eq!(service.of(&one, "DELETE", &format!("/v1/locks?name={name}")).0, 200);
        events.wait(|lock| lock["holders"][0]["client"] == "web-2");
    }
}

#[test]
fn a_request_whose_body_never_arrives_times_out() {
    let service = Service::start(NO_SERVER);
    let address = service.url.strip_prefix("http://").expect("an address");
    let mut connection = TcpStream::connect(address).expect("it listens");
    let head = format!("POST /v1/session HTTP/1.1\r\nHost: {address}\r\nContent-Length: 9\r\n\r\n{{");
    connection.write_all(head.as_bytes()).expect("sent");
    connection.set_read_timeout(Some(Duration::from_secs(30))).expect("set");
    let mut answer = String::new();
    connection.read_to_string(&mut answer).expect("the service closes the connection");
    assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
}

#[test]
fn a_web_page_of_another_site_is_refused() {
    let service = Service::start(NO_SERVER);
    for (header, value) in [("Origin", "https://evil.example"), ("Host", "evil.example")] {
        let (status, answer) = service.ask("POST", "/v1/session", &[(header, value)], "");
        assert_eq!(status, 403, "{answer}");
    }
    assert_eq!(service.ask("POST", "/v1/session", &[("Origin", &service.url)], "").0, 201);
}
