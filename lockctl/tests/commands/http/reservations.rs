//! Tests for reservations, over HTTP and on the web page.

use std::net::TcpStream;
use std::thread;

use lock_client::blocking::block_on;
use lock_client::reservation::ReservationCall;
use lock_client::{LockClient, LockGuard, Mode};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::browser::Browser;
use super::caller::{Service, agent};
use crate::program::{NO_SERVER, signal, until};
use crate::server::Server;
use crate::tls::{configured, start_with_rules};

pub(super) fn connected(server: &Server) -> Service {
    let service = Service::start(&server.endpoint);
    service.get("/v1/reservations");
    service
}

#[track_caller]
pub(super) fn call(service: &Service, method: &str, query: &str, expected: u16) -> Value {
    let (status, answer) = service.ask(method, &format!("/v1/reservations?{query}"), &[], "");
    assert_eq!(status, expected, "{method} {query}: {answer}");
    answer
}

pub(super) fn borrow(server: &Server, name: &str, holder: &str) -> (LockGuard, LockClient) {
    let client = server.connect();
    let call = ReservationCall::Borrow { session: client.session(), holder: holder.to_owned() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let operator = runtime.block_on(LockClient::builder([&server.endpoint]).connect_operator()).expect("connected");
    runtime.block_on(operator.reservation_call(call)).expect("recorded");
    (block_on(client.acquire(name, Mode::Exclusive)).expect("borrowed"), client)
}

fn free(service: &Service, reservation: &Value) {
    call(service, "DELETE", &format!("id={}", reservation["id"]), 200);
}

fn wait_as_bob(service: &Service) -> TcpStream {
    let connection = service.wait_in_background("", "/v1/reservations?name=a&holder=bob&for=1h");
    until("bob waits", || service.waiters("locks", "a") == ["bob"]);
    connection
}

#[test]
fn another_service_can_repeat_extend_and_free_and_an_old_id_spares_a_later_reservation() {
    let server = Server::start();
    let first = call(&connected(&server), "POST", "name=a&holder=alice&for=100s&note=test", 200);
    let service = connected(&server);
    assert_eq!(first["valid_ms"], 90_000);
    assert_eq!(call(&service, "POST", "name=a&holder=alice&for=1s", 200)["token"], first["token"]);
    let extend = format!("id={}&for=forever", first["id"]);
    let extended = call(&service, "PUT", &extend, 200);
    assert_eq!((&extended["valid_ms"], &extended["left_ms"]), (&json!(810_000), &Value::Null));
    for wait in ["", "300ms"] {
        let refused = call(&service, "POST", &format!("name=a&holder=bob&for=1h&wait={wait}"), 409);
        assert_eq!(refused["error"], "'a' is reserved by alice");
        assert_eq!(refused["reservations"][0]["note"], "test");
    }
    free(&service, &first);
    let second = call(&service, "POST", "name=a&holder=alice&for=1h&wait=20s", 200);
    assert!(second["token"].as_u64() > first["token"].as_u64());
    free(&service, &first);
    call(&service, "PUT", &extend, 410);
    assert_eq!(call(&service, "GET", "", 200)["reservations"][0]["id"], second["id"]);
}

#[test]
fn reserving_without_waiting_gets_a_cached_lock_but_not_one_in_use() {
    let (server, client) = Server::serving();
    let service = connected(&server);
    let guard = block_on(client.acquire("a", Mode::Exclusive)).expect("it is free");
    assert_eq!(call(&service, "POST", "name=a&holder=bob&for=1h", 409)["holders"][0]["token"], guard.token().0);
    drop((guard, block_on(client.acquire("b", Mode::Exclusive)).expect("it is free")));
    until("it is revoked", || service.ask("POST", "/v1/reservations?name=b&holder=bob&for=1h", &[], "").0 == 200);
}

#[test]
fn a_waiter_gets_the_lock_or_permit_and_keeps_it_after_its_session_ends() {
    let server = Server::start();
    let service = connected(&server);
    for limit in ["", "1"] {
        call(&service, "POST", &format!("name=a&holder=alice&for=1s&limit={limit}"), 200);
        let next = call(&service, "POST", &format!("name=a&holder=bob&for=1h&limit={limit}&wait=30s"), 200);
        until("its session ends", || !server.text(&["sessions"]).contains("bob"));
        assert_eq!(call(&service, "PUT", &format!("id={}&for=1h", next["id"]), 200)["token"], next["token"]);
    }
}

#[test]
fn a_waiter_that_disconnects_or_whose_service_stops_leaves_nothing() {
    let server = Server::start();
    let service = connected(&server);
    let stopping = connected(&server);
    let first = call(&service, "POST", "name=a&holder=alice&for=1h", 200);
    drop(wait_as_bob(&service));
    until("its session ends", || !server.text(&["sessions"]).contains("bob"));
    thread::scope(|scope| {
        scope.spawn(|| call(&stopping, "POST", "name=a&holder=bob&for=1h&wait=50s", 503));
        until("bob waits", || service.waiters("locks", "a") == ["bob"]);
        signal(&stopping.process.0, Signal::TERM);
    });
    free(&service, &first);
    until("it is free", || service.get("/v1/locks")["locks"] == json!([]));
}

#[test]
fn a_dead_services_reservation_request_does_not_keep_the_lock_for_the_services_full_lease() {
    let server = Server::start();
    let service = connected(&server);
    let dying = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "5m"]);
    let first = call(&service, "POST", "name=a&holder=alice&for=1h", 200);
    let _waits = wait_as_bob(&dying);
    drop(dying);
    free(&service, &first);
    call(&service, "POST", "name=a&holder=bob&for=1h&wait=30s", 200);
}

#[test]
fn a_waiting_reservation_request_keeps_its_place_through_a_failover_and_a_long_outage() {
    let mut server = Server::start_members(3);
    server.text(&["members", "wait"]);
    let service = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "5m"]);
    let first = call(&service, "POST", "name=a&holder=alice&for=1h&wait=20s", 200);
    let waiter = || service.get("/v1/locks?name=a")["locks"][0]["waiters"][0]["session"].clone();
    thread::scope(|scope| {
        scope.spawn(|| call(&service, "POST", "name=a&holder=bob&for=1h&wait=55s", 200));
        until("bob waits", || !waiter().is_null());
        let session = waiter();

        let primary = server.json(&["status"])["view"]["primary"].as_u64().expect("a primary");
        let primary = usize::try_from(primary - 1).expect("a member");
        server.kill(primary);
        assert_eq!(waiter(), session);
        server.restart(primary);

        // This service tells us when the outage has lasted longer than a reservation request's lease.
        let clock = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "9s"]);
        let is_ready = || clock.ask("GET", "/v1/locks", &[], "").0 == 200;
        until("the second service is connected", is_ready);
        for member in 0..3 {
            server.kill(member);
        }
        until("its lease is over", || {
            agent().get(format!("{}/readyz", clock.url)).call().expect("it runs").status() == 503
        });
        for member in 0..3 {
            server.restart(member);
        }
        assert_eq!(waiter(), session);
        free(&service, &first);
    });
}

#[test]
fn pages_continue_within_the_permits_of_one_semaphore() {
    let server = Server::start();
    let service = connected(&server);
    let takes = ["a&holder=x", "a&holder=y", "ab&holder=z"];
    let ids = takes.map(|take| call(&service, "POST", &format!("for=1h&limit=2&name={take}"), 200)["id"].take());
    call(&service, "POST", "for=1h&limit=2&name=a&holder=x&weight=2", 400);
    let next = format!("after=a&after_id={}", ids[0]);
    for (query, index, more) in
        [("", 0, true), (&next, 1, true), (&format!("{next}&name=a"), 1, false), ("after=a", 2, false)]
    {
        let page = call(&service, "GET", &format!("limit=1&{query}"), 200);
        assert_eq!((&page["reservations"][0]["id"], &page["more"]), (&ids[index], &json!(more)), "{query}");
    }
}

#[test]
fn an_invalid_reservation_request_is_rejected_with_the_reason() {
    let service = Service::start(NO_SERVER);
    for (query, reason) in [
        ("for=1h", "'holder' is missing"),
        ("for=1h&holder=", "empty"),
        ("for=1h&holder=x%0A", "control character"),
        ("holder=x", "'for' is missing"),
        ("holder=x&for=30", "unit"),
        ("holder=x&for=999ms", "between 1 s"),
        ("holder=x&for=367d", "366 days"),
        ("holder=x&for=1h&weight=2", "'limit' is missing"),
        ("holder=x&for=1h&name=b", "twice"),
        ("holder=x&for=1h&take_over", "unknown parameter"),
    ] {
        let answer = call(&service, "POST", &format!("name=a&{query}"), 400);
        assert!(answer.to_string().contains(reason), "{answer}");
    }
    assert_eq!(service.ask("DELETE", "/v1/reservations?id=1", &[("Origin", "http://example.org")], "").0, 403);
}

#[test]
fn a_form_encoded_body_is_rejected_with_a_remedy() {
    let service = Service::start(NO_SERVER);
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    for body in ["name=a&holder=x&for=1h", "for=1h&name=a&holder=x", "holder=x"] {
        let (status, answer) = service.ask("POST", "/v1/reservations", &form, body);
        assert!(status == 400 && answer.to_string().contains("into the query"), "{body}: {answer}");
    }
}

#[test]
fn an_id_or_token_that_may_have_been_rounded_is_refused_on_each_route() {
    let service = Service::start(NO_SERVER);
    let operator = format!("Bearer {}", service.token);
    // The formats that Lua, GitHub Actions and awk produce.
    for number in ["1.7988597662402e+15", "1.79885976624016E+15", "1.79886e+15"] {
        for (method, path, key) in [
            ("DELETE", "/v1/reservations?", "id"),
            ("PUT", "/v1/reservations?for=1h", "id"),
            ("GET", "/v1/reservations?after=a", "after_id"),
            ("POST", "/v1/force-release?name=a", "token"),
        ] {
            for (query, body) in [
                (format!("&{key}={}", number.replace('+', "%2B")), String::new()),
                (format!("&{key}={number}"), String::new()),
                (String::new(), format!(r#"{{"{key}": {number}}}"#)),
                (String::new(), format!(r#"{{"{key}": "{number}"}}"#)),
            ] {
                let (status, answer) =
                    service.ask(method, &format!("{path}{query}"), &[("Authorization", &operator)], &body);
                let has_remedy = answer.to_string().contains("use all its digits");
                assert!(status == 400 && has_remedy, "{method} {path}{query} {body}: {status} {answer}");
            }
        }
    }
}

#[test]
fn an_id_with_all_its_digits_frees_its_reservation_in_each_form() {
    let server = Server::start();
    let service = connected(&server);
    let forms: [fn(u64) -> String; 4] =
        [|id| format!("{id}"), |id| format!(r#""{id}""#), |id| format!("{id}.0"), |id| format!("{:.15e}", id as f64)];
    for form in forms {
        let id = call(&service, "POST", "name=a&holder=alice&for=1h", 200)["id"].as_u64().expect("an id");
        let body = format!(r#"{{ "id" : {} }}"#, form(id));
        assert_eq!(service.ask("DELETE", "/v1/reservations", &[], &body), (200, json!({})), "{body}");
        assert_eq!(call(&service, "GET", "", 200)["reservations"], json!([]), "{body}");
    }
}

#[test]
fn access_rules_and_quotas_apply_and_hide_the_holder() {
    let rules = "[[rule]]\nclient = 'me'\nprefix = 'team/'\nmay = ['acquire', 'reserve']\nquota = { sessions = 1, lock-entries = 40 }";
    let cluster = start_with_rules("", Some(rules));
    let service =
        Service::spawn(configured(cluster.dir.path(), &["serve", "--trust-local", "--listen", "127.0.0.1:0"]));
    call(&service, "POST", "name=team/a&holder=alice&for=1h&wait=20s", 200);
    call(&service, "POST", "name=other&holder=alice&for=1h", 403);
    call(&service, "GET", "prefix=team/", 403);
    assert!(!call(&service, "POST", "name=team/a&holder=bob&for=1h", 409).to_string().contains("alice"));
    call(&service, "POST", "name=team/a&holder=bob&for=1h&wait=20s", 429);
    let take = |number| service.ask("POST", &format!("/v1/reservations?name=team/{number}&holder=x&for=1h"), &[], "").0;
    assert_eq!((0..40).map(take).find(|status| *status != 200), Some(429));
}

#[test]
fn the_page_shows_a_reservation_as_text_and_says_what_a_forced_release_does() {
    let server = Server::start();
    let service = connected(&server);
    let first = call(&service, "POST", "name=a&holder=%3Ci%3Eal&for=60h&note=%3Cb%3Etest", 200);
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    let _waits = wait_as_bob(&service);
    page.click("#rows .name");
    for part in ["#rows", ".reservation", "#details .chain"] {
        for text in ["<i>al", "<b>test", "2 days 11 h left"] {
            page.wait_for_text(part, text);
        }
    }
    page.wait_for_text("#history", "reserved by <i>al: <b>test");
    let borrowed = borrow(&server, "a", "<i>al");
    page.wait_for_text(".reservation", "borrowed");
    page.wait_for_text(".holder", &format!("token {}", borrowed.0.token().0));
    page.click(".take");
    page.wait_for_text("#force-text", "The lock returns to <i>al");
    drop(borrowed);
    page.wait_for_text(".holder", "reserved by");
    page.click(".take");
    page.wait_for_text("#force-text", "The holder is not notified");
    page.evaluate(&format!("document.getElementById('force-token').value = '{}'", service.token));
    page.click("#force .danger");
    page.wait_for_text("#force-result", "once no HTTP client can still be relying on it");
    page.wait_for_text(".reservation", "taken by force");
    call(&service, "PUT", &format!("id={}&for=1h", first["id"]), 410);
    assert_eq!(page.errors(), [""; 0]);
}
