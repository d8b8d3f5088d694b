//! Checks the API's responses against its OpenAPI description.

use std::collections::BTreeSet;

use jsonschema::Validator;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::caller::Service;
use super::reservations::borrow;
use crate::program::{NO_SERVER, signal, until};
use crate::server::Server;

/// Responses that have the same body and meaning on every route. Other tests trigger them.
const COMMON_STATUSES: [&str; 5] = ["401", "403", "408", "413", "429"];

const LOCK: &str = "/v1/locks?name=a";
const PERMIT: &str = "/v1/semaphores?name=a&limit=1";
const RUN: &str = "/v1/once?name=job&period=366d";

/// The description, and the responses that have been checked against it.
struct ApiSpec {
    api: Value,
    seen: BTreeSet<(String, String, String)>,
}

impl ApiSpec {
    fn of(service: &Service) -> Self {
        let (status, api) = service.ask("GET", "/openapi.json", &[], "");
        assert_eq!(status, 200);
        ApiSpec { api, seen: BTreeSet::new() }
    }

    fn schema(&self, schema: &Value) -> Validator {
        let schema = json!({ "allOf": [schema], "components": self.api["components"] });
        jsonschema::validator_for(&schema).expect("a schema")
    }

    /// Sends a request and checks the response against the description.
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
        let shared = described["$ref"].as_str().and_then(|path| self.api.pointer(path.trim_start_matches('#')));
        let schema = &shared.unwrap_or(described)["content"]["application/json"]["schema"];
        assert!(schema.is_object(), "{method} {path} {status} is not described");
        let problems: Vec<String> = self.schema(schema).iter_errors(&answer).map(|error| error.to_string()).collect();
        assert!(problems.is_empty(), "{method} {path} {status}: {answer}: {problems:?}");
        self.seen.insert((method.to_owned(), path.to_owned(), status.to_string()));
        answer
    }

    /// All documented JSON responses that have not been seen.
    fn missing(&self) -> Vec<(String, String, String)> {
        let mut missing = Vec::new();
        for (path, methods) in self.api["paths"].as_object().expect("paths") {
            for (method, operation) in methods.as_object().expect("methods") {
                for (status, response) in operation["responses"].as_object().expect("responses") {
                    let answer = (method.clone(), path.clone(), status.clone());
                    // These need a cluster that fails while a session holds a lock.
                    let is_tested = !COMMON_STATUSES.contains(&status.as_str())
                        && (method.as_str(), status.as_str()) != ("put", "503")
                        && (path.as_str(), status.as_str()) != ("/v1/transfer", "503");
                    // This one needs a race between two requests from the same holder.
                    let is_tested = is_tested
                        && (method.as_str(), path.as_str(), status.as_str()) != ("post", "/v1/reservations", "410");
                    if response["content"].get("text/event-stream").is_none()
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
fn every_response_matches_the_openapi_spec() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let mut api = ApiSpec::of(&service);
    let one = service.open("job-1", 600_000);
    let other = service.open("job-2", 600_000);
    let one = [("Lock-Session", one.as_str())];
    let other = [("Lock-Session", other.as_str())];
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

    assert!(
        status["name"].is_string() && status["versions"][&server.endpoint] == env!("CARGO_PKG_VERSION"),
        "{status}"
    );
    api.check(&service, ("put", "/v1/locks?name=%3Cb%3E%26%22&value=x", 200), &one, "");
    api.check(&service, ("post", "/v1/session", 413), &[], &" ".repeat(17 << 10));
    check_semaphores_and_runs(&mut api, &service, [&one, &other, &operator]);

    let body = |token| json!({ "name": "<b>&\"", "token": token }).to_string();
    api.check(&service, ("post", "/v1/force-release", 401), &[], &body(token));
    api.check(&service, ("post", "/v1/force-release", 400), &operator, "{}");
    api.check(&service, ("post", "/v1/force-release", 404), &operator, &body(token + 1000));
    api.check(&service, ("post", "/v1/force-release", 200), &operator, &body(token));
    until("the caller learns of the loss", || {
        api.check(&service, ("put", "/v1/session", 200), &one, "")["lost"][0]["token"] == token
    });
    api.check(&service, ("put", "/v1/locks?name=%3Cb%3E%26%22&value=y", 410), &one, "");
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
    for (method, path) in [("post", LOCK), ("post", PERMIT), ("post", RUN), ("put", "/v1/once?name=a")] {
        api.check(&service, (method, path, 410), &none, "");
    }
    api.check(&service, ("delete", "/v1/semaphores?name=a", 410), &none, "");
    for _ in 0..2 {
        api.check(&service, ("delete", "/v1/session", 200), &one, "");
    }

    let alone = Service::start(NO_SERVER);
    let session = alone.open("x", 600_000);
    let operator = format!("Bearer {}", alone.token);
    let operator = [("Authorization", operator.as_str())];
    for path in [LOCK, PERMIT, RUN] {
        api.check(&alone, ("post", path, 503), &[("Lock-Session", &session)], "");
    }
    for path in
        ["locks", "semaphores", "marks", "jobs", "history", "why?name=a", "deadlocks", "search", "changes?name=a"]
    {
        api.check(&alone, ("get", &format!("/v1/{path}"), 503), &[], "");
    }
    api.check(&alone, ("delete", "/v1/marks?name=a", 503), &operator, "");
    let unsent = api.check(&alone, ("post", "/v1/force-release", 503), &operator, &body(1));
    assert_eq!(unsent["outcome"], "not_executed");
    let status = api.check(&alone, ("get", "/v1/status", 200), &[], "");
    assert_eq!(
        (&status["serving"], &status["summary"][0]),
        (&false.into(), &"no member of the cluster is responding".into())
    );
    check_tickets(&mut api, &service, &alone);
    check_reservations(&mut api, &server, &service, &alone);
    let without_token = Service::start_without_token(NO_SERVER);
    api.check(&without_token, ("post", "/v1/force-release", 403), &[], &body(1));
    service.acquire(other[0].1, "a");
    signal(&service.process.0, Signal::TERM);
    until("the service stops", || service.ask("POST", "/v1/session", &[], "").0 == 503);
    api.check(&service, ("post", "/v1/session", 503), &[], "");
    assert_eq!(api.missing(), []);
}

fn check_semaphores_and_runs(api: &mut ApiSpec, service: &Service, [one, other, operator]: [&[(&str, &str)]; 3]) {
    let mut check = |method, path: &str, status, headers| api.check(service, (method, path, status), headers, "");
    check("post", PERMIT, 200, one);
    check("post", PERMIT, 409, other);
    check("post", RUN, 200, one);
    assert_eq!(check("post", RUN, 409, other)["skipped"], "active");
    check("put", "/v1/once?name=job", 200, one);
    let _waits = service.wait_in_background(other[0].1, PERMIT);
    until("it waits", || check("get", "/v1/why?name=a&kind=semaphore", 200, &[])["chain"][0].is_object());
    for path in [
        "semaphores",
        "marks",
        "deadlocks",
        "search",
        "search?list=sessions",
        "search?list=marks",
        "jobs",
        "search?list=jobs",
    ] {
        check("get", &format!("/v1/{path}"), 200, &[]);
    }
    until("the wait is long", || check("get", "/v1/history?order=longest_waits", 200, &[])["records"][0].is_object());
    check("get", "/v1/history", 200, &[]);
    until("changes are recorded", || check("get", "/v1/search", 200, &[])["partial"] == false);
    check("delete", "/v1/semaphores?name=a", 200, one);
    until("it is recorded", || check("get", "/v1/changes?name=a&kind=semaphore", 200, &[])["changes"][0].is_object());
    check("delete", "/v1/locks?name=job", 200, one);
    until("it is done", || check("post", RUN, 409, other)["skipped"] == "done");
    check("delete", "/v1/marks?name=job", 200, operator);
    check("delete", "/v1/marks?name=job", 404, operator);
    let headers = [one, operator].concat();
    for (methods, paths) in [
        (&["post", "delete", "get"][..], &["semaphores"][..]),
        (&["post", "put"], &["once", "locks"]),
        (&["get", "delete"], &["marks"]),
        (&["get"], &["why", "deadlocks", "search", "changes", "jobs", "history"]),
    ] {
        for (method, path) in methods.iter().flat_map(|method| paths.iter().map(move |path| (method, path))) {
            api.check(service, (method, &format!("/v1/{path}?x=y"), 400), &headers, "");
        }
    }
}

fn check_reservations(api: &mut ApiSpec, server: &Server, service: &Service, alone: &Service) {
    const RESERVE_QUERY: &str = "name=staging&holder=alice&for=1h";
    let mut check = |service, method, query: &str, status| {
        api.check(service, (method, &format!("/v1/reservations?{query}"), status), &[], "")
    };
    let id = format!("id={}", check(service, "post", RESERVE_QUERY, 200)["id"]);
    let extend = format!("{id}&for=1h");
    check(service, "post", &format!("{RESERVE_QUERY}&limit=1"), 200);
    check(service, "post", "name=staging&holder=bob&for=1h", 409);
    check(service, "post", "name=staging&holder=bob&for=1h&limit=1", 409);
    check(service, "put", &extend, 200);
    let _borrowed = borrow(server, "staging", "alice");
    for (method, query, status) in
        [("post", RESERVE_QUERY, 423), ("put", &extend, 423), ("get", "", 200), ("delete", &id, 200)]
    {
        let answer = check(service, method, query, status);
        assert_eq!((answer.get("token"), answer.get("valid_ms")), (None, None));
        check(service, method, "x=y", 400);
        let unsent = check(alone, method, query, 503);
        assert_eq!(unsent["outcome"] == "not_executed", method != "get");
    }
    check(service, "put", &extend, 410);
}

/// The `alone` service has no cluster.
fn check_tickets(api: &mut ApiSpec, service: &Service, alone: &Service) {
    const TRANSFER: &str = "/v1/transfer?name=passed&within=1h";
    let session = service.open("web", 600_000);
    let cut_off = alone.open("web", 600_000);
    let none = "0".repeat(32);
    let mut post = |service, session: &str, number, path, status, body: &str| {
        api.check(service, ("post", path, status), &[("Lock-Session", session), ("Lock-Sequence", number)], body)
    };
    post(service, &session, "1", TRANSFER, 400, "");
    post(service, &session, "3", "/v1/locks?name=passed&wait=20s", 200, "");
    post(service, &session, "2", TRANSFER, 409, "");
    post(service, &none, "1", TRANSFER, 410, "");
    let ticket = post(service, &session, "4", TRANSFER, 200, "").to_string();
    post(service, &session, "5", "/v1/claim", 400, "");
    post(service, &none, "1", "/v1/claim", 410, &ticket);
    post(alone, &cut_off, "1", "/v1/claim", 503, &ticket);
    post(service, &session, "6", "/v1/claim", 200, &ticket);
    post(service, &session, "7", "/v1/claim", 409, &ticket);
    post(service, &session, "8", TRANSFER, 200, "");
    assert!(api.check(service, ("get", "/v1/locks?name=passed", 200), &[], "")["locks"][0]["parked"].is_object());
}
