//! An HTTP session behaves like any other session, whichever service it uses.

use std::assert_matches;
use std::io::Read;

use lock_client::blocking::block_on;
use lock_client::{LockChange, WatchEvent};
use rustix::process::Signal;
use serde_json::json;
use test_size::short_or_long;

use super::caller::Service;
use crate::program::{signal, until};
use crate::server::Server;

#[test]
fn callers_that_share_a_lock_have_their_own_names_and_values_everywhere() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let elsewhere = Service::start(&server.endpoint);
    let sessions = ["billing-job-7", "billing-job-8"].map(|name| {
        let session = service.open(name, 60_000);
        let body = json!({ "name": "x", "mode": "shared", "value": format!("of {name}"), "wait": "20s" });
        assert_eq!(service.ask("POST", "/v1/locks", &[("Lock-Session", &session)], &body.to_string()).0, 200);
        session
    });
    let holders = || {
        let listed = elsewhere.get("/v1/locks?name=x");
        let holders = listed["locks"][0]["holders"].as_array().expect("holders").iter();
        json!(holders.map(|holder| [&holder["client"], &holder["value"]]).collect::<Vec<_>>())
    };
    assert_eq!(holders(), json!([["billing-job-7", "of billing-job-7"], ["billing-job-8", "of billing-job-8"]]));
    assert_eq!(service.of(&sessions[1], "DELETE", "/v1/session").0, 200);
    until("only the first value is left", || holders() == json!([["billing-job-7", "of billing-job-7"]]));
    assert_eq!(block_on(server.connect().inspect("x")).expect("an answer").holders[0].client, "billing-job-7");
}

#[test]
fn waiters_of_several_services_are_all_listed_and_served_in_order() {
    let server = Server::start();
    let services = [(); 2].map(|()| Service::start(&server.endpoint));
    let first = services[0].open("first", 60_000);
    services[0].acquire(&first, "x");
    let mut waiters = Vec::new();
    for number in 0..8 {
        let service = &services[number / 4];
        let session = service.open(&number.to_string(), 60_000);
        waiters.push((service, service.wait_in_background(&session, "/v1/locks?name=x"), session));
        until("it waits", || service.waiters("locks", "x").len() > number);
    }
    assert_eq!(services[0].waiters("locks", "x"), ["0", "1", "2", "3", "4", "5", "6", "7"]);
    services[0].of(&first, "DELETE", "/v1/session");
    for (service, mut connection, session) in waiters {
        let mut answer = String::new();
        connection.read_to_string(&mut answer).expect("an answer");
        assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
        service.of(&session, "DELETE", "/v1/session");
    }
}

#[test]
fn an_exclusive_try_that_has_left_does_not_keep_callers_from_sharing() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let elsewhere = Service::start(&server.endpoint);
    service.acquire(&service.open("a", 60_000), "x&mode=shared");
    elsewhere.get("/v1/locks");
    let (status, answer) = elsewhere.of(&elsewhere.open("writer", 60_000), "POST", "/v1/locks?name=x");
    assert_eq!((status, &answer["holders"][0]["client"]), (409, &json!("a")));
    service.acquire(&service.open("b", 60_000), "x&mode=shared");
}

#[test]
fn a_lock_is_valid_for_most_of_the_lease_and_never_longer() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    for (lease_ms, least_ms) in [(60_000, 30_000), (5000, 4000)] {
        let session = service.open("job", lease_ms);
        service.acquire(&session, &lease_ms.to_string());
        let valid_ms = service.of(&session, "PUT", "/v1/session").1["held"][0]["valid_ms"].as_u64().expect("a time");
        assert!((least_ms..lease_ms).contains(&valid_ms), "{valid_ms} of {lease_ms} ms");
    }
    let sessions = service.get("/v1/search?list=sessions&text=job&sort=time");
    assert_eq!([0, 1].map(|row| sessions["rows"][row]["lease_ms"].clone()), [15_000, 60_000]);
}

#[test]
fn watchers_see_the_lock_of_a_dead_caller_as_lost() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let client = server.connect();
    let mut watch = client.watch("x");
    assert_matches!(block_on(watch.next()), Ok(WatchEvent::State(_)));
    service.acquire(&service.open("dead", 1000), "x");
    let changes = [(); 2].map(|()| block_on(watch.next()).expect("an event"));
    assert_matches!(&changes[1], WatchEvent::Change(it) if matches!(it.change, LockChange::Lost { .. }),
        "{changes:?}");
}

#[test]
fn a_caller_whose_cluster_session_expired_learns_of_the_loss_and_can_continue() {
    let server = Server::start();
    let service = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "1s"]);
    let client = server.connect();
    let session = service.open("job", 1500);
    let token = service.acquire(&session, "x");
    // A waiting request keeps the HTTP session alive.
    let _busy = block_on(client.acquire("busy", lock_client::Mode::Exclusive)).expect("it is free");
    let _waits = service.wait_in_background(&session, "/v1/locks?name=busy");
    until("it waits", || service.waiters("locks", "busy") == ["job"]);
    signal(&service.process.0, Signal::STOP);
    until("it has expired", || block_on(client.inspect("x")).expect("an answer").holders.is_empty());
    signal(&service.process.0, Signal::CONT);
    assert_eq!(service.of(&session, "PUT", "/v1/session").1["lost"], json!([{ "name": "x", "token": token }]));
    assert!(service.acquire(&session, "x") > token);
    until("it waits again", || service.waiters("locks", "busy") == ["job"]);
}

#[test]
fn many_sessions_hold_locks_without_a_thread_each_and_leave_nothing_behind() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let count = short_or_long(300, 10_000);
    let sessions: Vec<String> = (0..count).map(|_| service.open("job", 3_600_000)).collect();
    if count == 10_000 {
        assert_eq!(service.ask("POST", "/v1/session", &[], "").0, 429);
    }
    for (number, session) in sessions.iter().enumerate() {
        assert!(service.acquire(session, &number.to_string()) > 0);
    }
    for list in ["task", "fd"] {
        let used = std::fs::read_dir(format!("/proc/{}/{list}", service.process.0.id())).expect("it runs").count();
        assert!(used < 50, "{used} entries in {list}");
    }
    assert_eq!(service.get("/v1/search?list=sessions&text=job")["total"], count);
    for session in &sessions {
        assert_eq!(service.of(session, "DELETE", "/v1/session").0, 200);
    }
    service.open("next", 600_000);
    until("only two sessions are left", || service.get("/v1/status")["sessions"] == 2);
}
