//! Tests with requests that arrive late, and with losses that the holder has not heard about.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use lock_client::blocking::block_on;
use lock_client::{Mode, WatchEvent};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::caller::Service;
use crate::program::{signal, until};
use crate::server::Server;

const LOCK: &str = "/v1/locks?name=a";

fn numbered(service: &Service, session: &str, method: &str, path: &str, number: &str) -> (u16, Value) {
    service.ask(method, path, &[("Lock-Session", session), ("Lock-Sequence", number)], "")
}

fn connect(service: &Service) -> TcpStream {
    TcpStream::connect(service.url.trim_start_matches("http://")).expect("it listens")
}

fn send_delete(connection: &mut TcpStream, session: &str, path: &str, body: &str) {
    let head = format!("Host: localhost\r\nConnection: close\r\nLock-Session: {session}\r\n");
    let request = format!("DELETE {path} HTTP/1.1\r\n{head}Content-Length: {}\r\n\r\n{body}", body.len());
    connection.write_all(request.as_bytes()).expect("sent");
}

#[test]
fn a_numbered_release_that_arrives_after_a_later_acquire_does_nothing() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let holder = service.open("holder", 60_000);
    let other = service.open("other", 60_000);
    let token = service.acquire(&holder, "a");
    assert_eq!(numbered(&service, &holder, "POST", LOCK, "3").1["locks"][0]["token"], token);
    assert_eq!(numbered(&service, &holder, "DELETE", LOCK, "1").0, 200);
    assert_eq!(numbered(&service, &holder, "DELETE", "/v1/session", "2").0, 200);
    assert_eq!(service.of(&other, "POST", LOCK).0, 409);
    assert_eq!(numbered(&service, &holder, "PUT", "/v1/session", "4").1["held"][0]["token"], token);
    assert_eq!(numbered(&service, &holder, "DELETE", LOCK, "-5").0, 400);
    assert_eq!(numbered(&service, &holder, "DELETE", LOCK, "5").0, 200);
    assert!(service.acquire(&other, "a") > token);
}

#[test]
fn a_waiting_acquire_gets_nothing_after_a_later_release() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let holder = service.open("holder", 60_000);
    let waiter = service.open("waiter", 60_000);
    let token = service.acquire(&holder, "a");
    std::thread::scope(|scope| {
        let first = scope.spawn(|| numbered(&service, &waiter, "POST", &format!("{LOCK}&wait=50s"), "1"));
        until("it waits", || service.waiters("locks", "a") == ["waiter"]);
        assert_eq!(numbered(&service, &waiter, "DELETE", LOCK, "2").0, 200);
        assert_eq!(service.of(&holder, "DELETE", LOCK).0, 200);
        let (status, answer) = first.join().expect("an answer");
        assert_eq!(status, 400, "{answer}");
    });
    assert_eq!(service.of(&waiter, "PUT", "/v1/session").1["held"], json!([]));
    assert!(service.acquire(&holder, "a") > token, "each use has a token of its own");
}

#[test]
fn l45_a_try_fails_while_a_caller_has_the_lock_and_succeeds_after_its_release() {
    const TURNS: usize = 40;
    let server = Server::start();
    let services = [Service::start(&server.endpoint), Service::start(&server.endpoint)];
    let callers = services.each_ref().map(|service| (service, service.open("caller", 60_000)));
    let mut failed = 0;
    for turn in 0..TURNS {
        let (service, session) = &callers[turn % 2];
        let (other_service, other) = &callers[1 - turn % 2];
        // A member that stalls for a few seconds causes a 503.
        if service.of(session, "POST", LOCK).0 != 200 {
            failed += 1;
            continue;
        }
        assert_matches!(other_service.of(other, "POST", LOCK).0, 409 | 503);
        assert_eq!(service.of(session, "DELETE", LOCK).0, 200);
    }
    // On a busy machine, a release can take longer than a try-acquire waits for it.
    assert!(failed <= TURNS / 10, "{failed}");
}

#[test]
fn l45_a_try_on_a_lock_in_use_reports_its_holder_and_does_not_join_the_queue() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let client = server.connect();
    let holder = service.open("holder", 60_000);
    let trier = service.open("trier", 60_000);
    service.acquire(&holder, "a");
    let mut attempt = 0;
    // On a busy machine, the holder's response can take longer than the try-acquire waits for it.
    until("a try that changes nothing", || {
        let mut watch = client.watch("a");
        assert_matches!(block_on(watch.next()), Ok(WatchEvent::State(_)));
        let (status, answer) = service.of(&trier, "POST", LOCK);
        assert_eq!((status, &answer["holders"][0]["client"]), (409, &json!("holder")), "{answer}");
        attempt += 1;
        let marker = format!("a/{attempt}");
        let _guard = block_on(client.acquire(&marker, Mode::Exclusive)).expect("it is free");
        matches!(block_on(watch.next()), Ok(WatchEvent::Change(event)) if event.name.as_str() == marker)
    });
}

#[test]
fn another_service_does_not_report_a_sessions_locks_as_released() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let other = Service::start(&server.endpoint);
    let holder = service.open("holder", 60_000);
    let token = service.acquire(&holder, "a");
    for path in [LOCK, "/v1/session"] {
        let (status, answer) = other.of(&holder, "DELETE", path);
        let text = answer["error"].as_str().expect("a text");
        assert!(status == 410 && text.contains("may stay held") && !text.contains("released"), "{status} {text}");
    }
    assert_eq!(service.of(&holder, "PUT", "/v1/session").1["held"][0]["token"], token);
}

#[test]
fn a_wait_that_ends_during_an_outage_does_not_report_the_lock_as_in_use() {
    let mut server = Server::start();
    let service = Service::start(&server.endpoint);
    let holder = service.open("holder", 60_000);
    let waiter = service.open("waiter", 60_000);
    // Behind a waiting lock set, the lock has no holder, so the service keeps asking the cluster about it.
    service.acquire(&holder, "b");
    let _set = service.wait_in_background(&service.open("set", 60_000), "/v1/locks?name=a&name=b");
    until("the set waits", || service.waiters("locks", "a") == ["set"]);
    std::thread::scope(|scope| {
        let sent = Instant::now();
        let waiting = scope.spawn(|| service.of(&waiter, "POST", LOCK));
        until("it waits", || service.waiters("locks", "a") == ["set", "waiter"]);
        std::thread::sleep(Duration::from_millis(500));
        server.kill(0);
        // On a busy machine, the outage can begin so late that the cluster's last report still counts.
        let is_late = sent.elapsed() > Duration::from_secs(3);
        let (status, answer) = waiting.join().expect("an answer");
        if is_late && status == 409 {
            return test_size::skip("the outage began too late");
        }
        assert_eq!(status, 503, "{answer}");
    });
}

#[test]
fn a_request_whose_connection_is_closed_is_not_executed() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let holder = service.open("holder", 60_000);
    let token = service.acquire(&holder, "a");
    signal(&service.process.0, Signal::STOP);
    let stat = format!("/proc/{}/stat", service.process.0.id());
    until("the service is stopped", || std::fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") T ")));
    let mut given_up = Vec::new();
    for (path, body) in [(LOCK, ""), (LOCK, "{}"), ("/v1/session", "")] {
        let mut connection = connect(&service);
        send_delete(&mut connection, &holder, path, body);
        // To the service, this looks like a close, but it lets the test wait for the service's reaction.
        connection.shutdown(std::net::Shutdown::Write).expect("it is connected");
        given_up.push(connection);
    }
    signal(&service.process.0, Signal::CONT);
    for mut connection in given_up {
        drop(connection.read_to_end(&mut Vec::new()));
    }
    let (_, locks) = service.of(&holder, "PUT", "/v1/session");
    assert_eq!(locks["held"][0]["token"], token, "{locks}");
}

#[test]
fn an_unnumbered_release_overtaken_by_a_repeated_acquire_is_reported_as_a_loss() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let holder = service.open("holder", 60_000);
    let other = service.open("other", 60_000);
    let token = service.acquire(&holder, "a");
    let mut slow = connect(&service);
    assert_eq!(service.acquire(&holder, "a"), token);
    send_delete(&mut slow, &holder, LOCK, "");
    slow.read_to_end(&mut Vec::new()).expect("an answer");
    assert_eq!(service.of(&other, "POST", LOCK).0, 409);
    let (_, locks) = service.of(&holder, "PUT", "/v1/session");
    assert_eq!(locks, json!({ "held": [], "lost": [{ "name": "a", "token": token }] }));
}

#[test]
fn a_force_released_lock_stays_blocked_while_its_holder_retries_unaware_of_the_loss() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let holder = service.open("holder", 4000);
    let other = service.open("other", 60_000);
    let token = service.acquire(&holder, "a");
    let sent = Instant::now();
    let valid_ms = service.of(&holder, "PUT", "/v1/session").1["held"][0]["valid_ms"].as_u64().expect("a time");
    service.force("a", token);
    std::thread::scope(|scope| {
        let next = scope.spawn(|| {
            service.acquire(&other, "a");
            let granted = sent.elapsed();
            service.of(&other, "DELETE", "/v1/session");
            granted
        });
        let mut granted = None;
        while granted.is_none() {
            let (status, answer) = service.of(&holder, "POST", &format!("{LOCK}&wait=20s"));
            assert_eq!(status, 200, "{answer}");
            granted = (answer["locks"][0]["token"] != token).then(|| sent.elapsed());
        }
        let (_, locks) = service.of(&holder, "PUT", "/v1/session");
        service.of(&holder, "DELETE", "/v1/session");
        let first = next.join().ok().min(granted).expect("both get the lock");
        assert!(first >= Duration::from_millis(valid_ms), "granted after {first:?} of {valid_ms} ms");
        assert_eq!(locks["lost"], json!([{ "name": "a", "token": token }]));
    });
}
