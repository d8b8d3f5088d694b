//! The answers of the API, compared with its description.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use jsonschema::Validator;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::caller::{Service, agent};
use crate::program::{NO_SERVER, until};
use crate::server::Server;

/// Events about locks. They end after a minute.
struct Events(Box<dyn Iterator<Item = String>>);

impl Events {
    fn follow(service: &Service, prefix: &str) -> Events {
        let answer = agent().get(format!("{}/v1/events?prefix={prefix}", service.url)).call().expect("events");
        Events(Box::new(BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok)))
    }

    fn next(&mut self, kind: &str) -> Value {
        let event = self.0.find(|line| line.starts_with("event: ")).expect("an event");
        assert_eq!(event, format!("event: {kind}"));
        let data = self.0.next().expect("data");
        serde_json::from_str(data.strip_prefix("data: ").expect("data")).expect("JSON")
    }

    /// Waits for a state of a lock.
    fn wait(&mut self, is_expected: impl Fn(&Value) -> bool) {
        while !is_expected(&self.next("lock")["lock"]) {}
    }
}

/// Answers that need access rules of the cluster, or many connections.
const UNTESTED: [(&str, &str, &str); 2] = [("post", "/v1/locks", "403"), ("get", "/v1/events", "429")];

/// The description, and the answers that were compared with it.
struct Description {
    api: Value,
    seen: BTreeSet<(String, String, String)>,
}

impl Description {
    fn of(service: &Service) -> Self {
        let (status, api) = service.ask("GET", "/openapi.json", &[], "");
        assert_eq!(status, 200);
        Description { api, seen: BTreeSet::new() }
    }

    fn schema(&self, schema: &Value) -> Validator {
        let schema = json!({ "allOf": [schema], "components": self.api["components"] });
        jsonschema::validator_for(&schema).expect("a schema")
    }

    /// Sends a request and compares the answer with the description.
    fn check(
        &mut self,
        service: &Service,
        (method, path, expected): (&str, &str, u16),
        headers: &[(&str, &str)],
        body: &str,
    ) -> Value {
        let (status, answer) = service.ask(&method.to_uppercase(), path, headers, body);
        assert_eq!(status, expected, "{method} {path}: {answer}");
        let path = path.split('?').next().expect("a path");
        let described = &self.api["paths"][path][method]["responses"][status.to_string()];
        let schema = &described["content"]["application/json"]["schema"];
        assert!(schema.is_object(), "{method} {path} {status} is not described");
        let problems: Vec<String> = self.schema(schema).iter_errors(&answer).map(|error| error.to_string()).collect();
        assert!(problems.is_empty(), "{method} {path} {status}: {answer}: {problems:?}");
        self.seen.insert((method.to_owned(), path.to_owned(), status.to_string()));
        answer
    }

    /// All described answers with JSON that were not seen.
    fn missing(&self) -> Vec<(String, String, String)> {
        let mut missing = Vec::new();
        for (path, methods) in self.api["paths"].as_object().expect("paths") {
            for (method, operation) in methods.as_object().expect("methods") {
                for (status, response) in operation["responses"].as_object().expect("responses") {
                    let answer = (method.clone(), path.clone(), status.clone());
                    let is_tested = !UNTESTED.contains(&(method, path, status));
                    if response["content"].get("application/json").is_some()
                        && is_tested
                        && !self.seen.contains(&answer)
                    {
                        missing.push(answer);
                    }
                }
            }
        }
        missing
    }
}

#[test]
fn every_answer_is_as_its_description_says() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let mut api = Description::of(&service);
    let (one, other) = (service.open("job-1", 60_000), service.open("job-2", 60_000));
    let (one, other) = ([("Lock-Session", one.as_str())], [("Lock-Session", other.as_str())]);
    let none = [("Lock-Session", "00000000000000000000000000000000")];
    let operator = format!("Bearer {}", service.token);
    let operator = [("Authorization", operator.as_str())];

    api.check(&service, ("post", "/v1/session", 201), &[], r#"{"name": "x", "lease_ms": 500}"#);
    api.check(&service, ("post", "/v1/session", 400), &[], r#"{"lease_ms": 1}"#);
    let held = api.check(&service, ("post", "/v1/locks?name=%3Cb%3E%26%22&value=%3Ci%3E&wait=20s", 200), &one, "");
    assert_eq!(held["locks"][0]["name"], "<b>&\"");
    let token = held["locks"][0]["token"].as_u64().expect("a token");
    let in_use = api.check(&service, ("post", "/v1/locks?name=%3Cb%3E%26%22", 409), &other, "");
    let holder = &in_use["holders"][0];
    assert_eq!(
        (&holder["client"], &holder["value"], &holder["use"]),
        (&"job-1".into(), &"<i>".into(), &"in_use".into())
    );
    let locks = api.check(&service, ("get", "/v1/locks?prefix=%3Cb", 200), &[], "");
    assert_eq!(locks["locks"][0]["holders"][0]["client"], "job-1");
    api.check(&service, ("post", "/v1/locks", 400), &one, "");
    api.check(&service, ("get", "/v1/locks?limit=0", 400), &[], "");
    api.check(&service, ("get", "/v1/events?x=y", 400), &[], "");
    let status = api.check(&service, ("get", "/v1/status", 200), &[], "");
    assert_eq!((&status["serving"], &status["members"][0]["role"]), (&true.into(), &"primary".into()));

    let body = |token| json!({ "name": "<b>&\"", "token": token }).to_string();
    api.check(&service, ("post", "/v1/force-release", 401), &[], &body(token));
    api.check(&service, ("post", "/v1/force-release", 400), &operator, "{}");
    api.check(&service, ("post", "/v1/force-release", 404), &operator, &body(token + 1000));
    api.check(&service, ("post", "/v1/force-release", 200), &operator, &body(token));
    until("the caller learns of the loss", || {
        api.check(&service, ("put", "/v1/session", 200), &one, "")["lost"][0]["token"] == token
    });
    for _ in 0..2 {
        api.check(&service, ("delete", "/v1/locks?name=%3Cb%3E%26%22", 410), &one, "");
    }
    api.check(&service, ("delete", "/v1/locks?name=a", 200), &one, "");
    api.check(&service, ("delete", "/v1/locks", 400), &one, "");
    for set in 0..=15 {
        let names: String = (0..64).map(|number| format!("&name={set}-{number}")).collect();
        let expected = if set < 15 { 200 } else { 429 };
        api.check(&service, ("post", &format!("/v1/locks?wait=20s{names}"), expected), &one, "");
    }
    for method in ["put", "delete"] {
        api.check(&service, (method, "/v1/session", 400), &[("Lock-Session", "x")], "");
        api.check(&service, (method, "/v1/session", 410), &none, "");
    }
    api.check(&service, ("post", "/v1/locks?name=a", 410), &none, "");
    for _ in 0..2 {
        api.check(&service, ("delete", "/v1/session", 200), &one, "");
    }

    let alone = Service::start(NO_SERVER);
    let session = alone.open("x", 60_000);
    let operator = format!("Bearer {}", alone.token);
    let operator = [("Authorization", operator.as_str())];
    api.check(&alone, ("post", "/v1/locks?name=a", 503), &[("Lock-Session", &session)], "");
    api.check(&alone, ("get", "/v1/locks", 503), &[], "");
    api.check(&alone, ("post", "/v1/force-release", 503), &operator, &body(1));
    let status = api.check(&alone, ("get", "/v1/status", 200), &[], "");
    assert_eq!(
        (&status["serving"], &status["summary"][0]),
        (&false.into(), &"no member of the cluster answers".into())
    );
    let without_token = Service::start_without_token(NO_SERVER);
    api.check(&without_token, ("post", "/v1/force-release", 403), &[], &body(1));
    assert_eq!(api.missing(), []);
}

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
fn a_lock_that_another_program_only_has_cached_is_free() {
    let server = Server::start();
    let client = server.connect();
    drop(client.acquire("a", lock_client::Mode::Exclusive).expect("it is free"));
    let service = Service::start(&server.endpoint);
    let session = service.open("x", 10_000);
    service.acquire(&session, "warm-up");
    let (status, answer) = service.of(&session, "POST", "/v1/locks?name=a");
    assert_eq!(status, 200, "{answer}");
}

#[test]
fn a_request_that_waits_gets_the_lock_when_it_is_released() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let (one, other) = (service.open("one", 10_000), service.open("other", 10_000));
    let token = service.acquire(&one, "a");
    let begun = Instant::now();
    thread::scope(|scope| {
        let waits = scope.spawn(|| service.acquire(&other, "a"));
        until("it waits", || {
            service.ask("GET", "/v1/locks", &[], "").0 == 200 && begun.elapsed() > Duration::from_millis(300)
        });
        assert_eq!(service.of(&one, "DELETE", "/v1/locks?name=a").0, 200);
        assert!(waits.join().expect("it gets the lock") > token);
    });
}

#[test]
fn events_tell_the_state_and_then_each_change() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let session = service.open("web-1", 10_000);
    service.acquire(&session, "other");
    let mut events = Events::follow(&service, "leader");
    assert_eq!(events.next("state")["locks"], json!([]));
    let path = "/v1/locks?name=leader&value=10.0.0.7&wait=20s";
    assert_eq!(service.of(&session, "POST", path).0, 200);
    events.wait(|lock| lock["holders"][0]["value"] == "10.0.0.7");
    assert_eq!(service.of(&session, "DELETE", "/v1/session").0, 200);
    events.wait(|lock| lock["holders"] == json!([]));
}

#[test]
fn events_report_that_the_cluster_is_silent_and_that_it_answers_again() {
    let server = Server::start();
    let service = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "4s"]);
    until("the service is connected", || service.ask("GET", "/v1/locks", &[], "").0 == 200);
    let mut events = Events::follow(&service, "");
    events.next("state");
    test_cluster::signal(server.cluster.pid(1), Signal::STOP);
    let stopped = Instant::now();
    events.next("silent");
    assert!(stopped.elapsed() < Duration::from_secs(8), "one lease, and time for a busy machine");
    test_cluster::signal(server.cluster.pid(1), Signal::CONT);
    assert!(events.0.any(|line| line == "event: resumed"));

    let alone = Service::start_with(NO_SERVER, "127.0.0.1:0", &["--lease", "500ms"]);
    Events::follow(&alone, "").next("silent");
}

#[test]
fn events_name_the_callers_that_hold_a_lock() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let (one, other) = (service.open("web-1", 60_000), service.open("web-2", 60_000));
    let mut events = Events::follow(&service, "");
    events.next("state");
    for number in 0..20 {
        let name = format!("leader/{number}");
        service.acquire(&one, &format!("{name}&mode=shared"));
        events.wait(|lock| lock["name"] == *name && lock["holders"][0]["client"] == "web-1");
        service.acquire(&other, &format!("{name}&mode=shared"));
        events.wait(|lock| ["web-1, web-2", "web-2, web-1"].map(Value::from).contains(&lock["holders"][0]["client"]));
        assert_eq!(service.of(&one, "DELETE", &format!("/v1/locks?name={name}")).0, 200);
        events.wait(|lock| lock["holders"][0]["client"] == "web-2");
    }
}

#[test]
fn callers_keep_their_locks_when_the_service_is_stopped() {
    let server = Server::start();
    let mut service = Service::start(&server.endpoint);
    for number in 0..20 {
        let opened = service.open("job", 60_000);
        // With a value, the lock would be released at once if the service dropped its guard.
        let (status, answer) = service.of(&opened, "POST", &format!("/v1/locks?name={number}&value=x&wait=20s"));
        assert_eq!(status, 200, "{answer}");
    }
    service.close_connections();
    let process = Pid::from_child(&service.process.0);
    kill_process(process, Signal::TERM).expect("it runs");
    assert!(service.process.0.wait().expect("it ends").success());
    let (locks, _) = server.connect().locks_page("", None, 100).expect("an answer");
    assert_eq!(locks.len(), 20, "the locks end with the lease of the service");
}

#[test]
fn a_request_whose_body_does_not_arrive_ends() {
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
