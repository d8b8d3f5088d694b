//! Tests for sessions that transfer a lock to each other.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::browser::Browser;
use super::caller::Service;
use crate::program::until;
use crate::server::Server;

const TRANSFER: &str = "/v1/transfer?name=a&within=10m";

fn claim(service: &Service, session: &str, body: &Value) -> (u16, Value) {
    service.ask("POST", "/v1/claim", &[("Lock-Session", session)], &body.to_string())
}

#[test]
fn a_ticket_works_once_ahead_of_the_queue_and_repeated_requests_get_the_same_answers() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let [web, worker, other] = ["web", "worker", "other"].map(|name| service.open(name, 600_000));
    let token = service.acquire(&web, "a");
    let _waits = service.wait_in_background(&other, "/v1/locks?name=a");
    until("it waits", || service.waiters("locks", "a") == ["other"]);
    let (status, ticket) = service.of(&web, "POST", TRANSFER);
    assert_eq!(status, 200, "{ticket}");
    assert_eq!(claim(&service, &other, &ticket).0, 503, "its acquire still waits");
    assert_ne!(service.of(&web, "POST", "/v1/locks?name=a").0, 200);
    assert_eq!(service.of(&web, "DELETE", "/v1/locks?name=a").0, 200);
    assert_eq!(service.of(&web, "POST", TRANSFER), (200, ticket.clone()));
    assert_eq!(service.of(&web, "PUT", "/v1/session").1, json!({ "held": [], "lost": [] }));
    assert_eq!(service.of(&web, "DELETE", "/v1/session").0, 200);

    let delivery = json!({ "ticket": ticket["ticket"], "request_id": "the first delivery" });
    let tokens = [(); 2].map(|()| claim(&service, &worker, &delivery).1["locks"][0]["token"].as_u64());
    assert!(tokens[0] > Some(token) && tokens[0] == tokens[1], "{tokens:?}");
    for session in [&worker, &service.open("second", 600_000)] {
        assert_eq!(claim(&service, session, &ticket).0, 409);
    }
    until("it still waits", || service.waiters("locks", "a") == ["other"]);
    assert_eq!(service.of(&worker, "DELETE", "/v1/locks?name=a").0, 200);
    assert!(Some(service.acquire(&other, "a")) > tokens[0]);
    assert_eq!(claim(&service, &worker, &delivery).0, 409);
}

#[test]
fn an_invalid_request_keeps_the_lock_or_ticket_and_its_response_has_no_ticket() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let web = service.open("web", 600_000);
    service.acquire(&web, "a");
    for path in ["locks?name=shared&mode=shared&wait=20s", "locks?name=x&name=y&wait=20s", "once?name=job&period=1d"] {
        assert_eq!(service.of(&web, "POST", &format!("/v1/{path}")).0, 200);
    }
    for query in ["a", "a&within=600", "a&within=0s", "a&within=2h", "shared&within=1m", "x&within=1m", "job&within=1m"]
    {
        assert_eq!(service.of(&web, "POST", &format!("/v1/transfer?name={query}")).0, 400, "{query}");
    }
    assert_eq!(service.of(&web, "PUT", "/v1/session").1["held"].as_array().map(Vec::len), Some(5));

    let answer = service.of(&web, "POST", TRANSFER).1;
    let ticket = answer["ticket"].as_str().expect("a ticket");
    for ((status, refusal), cause) in [
        (service.of(&web, "POST", &format!("/v1/claim?ticket={ticket}")), "could leak"),
        (claim(&service, &web, &json!({ "ticket": answer })), "must be a string"),
        (claim(&service, &web, &json!({ "ticket": ticket[..50] })), "damaged"),
    ] {
        let refusal = refusal.to_string();
        assert!(status == 400 && refusal.contains(cause) && !refusal.contains(&ticket[..50]), "{refusal}");
    }
    let held = claim(&service, &web, &json!({ "ticket": format!(" {ticket}\r\n") })).1;
    let token = held["locks"][0]["token"].as_u64().expect("a token");
    service.force("a", token);
    assert_eq!(service.of(&web, "POST", TRANSFER), (410, json!({ "lost": [{ "name": "a", "token": token }] })));
}

#[test]
#[ignore = "waits for a lease of 30 s; tests/scripts/long runs it"]
fn a_transfer_that_the_cluster_does_not_confirm_has_the_ticket_in_its_error() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let web = service.open("web", 30_000);
    service.acquire(&web, "a");
    test_cluster::signal(server.cluster.pid(1), Signal::STOP);
    let (status, answer) = service.of(&web, "POST", TRANSFER);
    assert!(status == 503 && answer["ticket"].is_string(), "{answer}");
}

#[test]
fn the_page_shows_the_sender_and_the_deadline_of_a_parked_lock() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let web = service.open("<i>web", 600_000);
    service.acquire(&web, "a");
    assert_eq!(service.of(&web, "POST", TRANSFER).0, 200);
    let Some(page) = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light") else { return };
    page.wait_for_text("#rows", "parked for 10m by <i>web");
    page.wait_for_text("#details", "Parked by <i>web");
    page.wait_for_text("#details", "unless a client claims its transfer ticket");
    assert_eq!(page.errors(), [""; 0]);
}
