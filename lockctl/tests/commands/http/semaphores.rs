//! Tests for semaphores, and for jobs that run once per period.

use serde_json::json;

use super::caller::{Events, Service};
use crate::program::until;
use crate::server::Server;

const PERMIT: &str = "/v1/semaphores?name=gpu&limit=3";
const RUN: &str = "/v1/once?name=report&period=366d";

#[test]
fn permits_stay_within_the_limit_and_a_small_request_does_not_overtake_a_large_one() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let elsewhere = Service::start(&server.endpoint);
    let [one, small] = ["one", "small"].map(|name| service.open(name, 60_000));
    let mut events = Events::follow(&service, "kind=semaphore&name=gpu");
    assert_eq!(events.next("state")["semaphores"], json!([]));
    let slot = |id| service.of(&one, "POST", &format!("{PERMIT}&id={id}&wait=20s")).1["locks"][0]["slot"].clone();
    assert_eq!(["a", "b", "a"].map(slot), [0, 1, 0]);
    while events.next("semaphore")["semaphore"]["used"] != 2 {}
    assert_eq!(service.of(&one, "POST", &format!("{PERMIT}&id=a&weight=2")).0, 400);
    service.acquire(&small, "gpu");

    let large = elsewhere.open("large", 60_000);
    let _waits = elsewhere.wait_in_background(&large, &format!("{PERMIT}&weight=2"));
    until("it waits", || service.waiters("semaphores", "gpu") == ["large"]);
    let (status, answer) = service.of(&small, "POST", PERMIT);
    assert_eq!((status, &answer["holders"][1]["client"]), (409, &json!("one")));
    assert_eq!(service.of(&one, "DELETE", "/v1/semaphores?name=gpu&id=a").0, 200);
    until("it has its permit", || elsewhere.of(&large, "PUT", "/v1/session").1["held"][0]["slot"] == 0);
    assert_eq!(service.of(&small, "POST", PERMIT).0, 409);

    let token = service.of(&one, "PUT", "/v1/session").1["held"][0]["token"].clone();
    let operator = format!("Bearer {}", service.token);
    let body = json!({ "kind": "semaphore", "name": "gpu", "token": token });
    assert_eq!(service.ask("POST", "/v1/force-release", &[("Authorization", &operator)], &body.to_string()).0, 200);
    let lost = json!([{ "kind": "semaphore", "name": "gpu", "id": "b", "token": token }]);
    until("the loss is reported", || service.of(&one, "PUT", "/v1/session").1["lost"] == lost);
    assert_eq!(service.of(&small, "POST", PERMIT).0, 409, "the loss is not confirmed");
    assert_eq!(service.of(&one, "DELETE", "/v1/semaphores?name=gpu&id=b").0, 410);
    assert_eq!(service.of(&small, "POST", &format!("{PERMIT}&wait=20s")).1["locks"][0]["slot"], 1);
}

#[test]
fn semaphores_are_listed_in_pages() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let session = service.open("job", 60_000);
    for (name, id) in [("a", 1), ("a", 2), ("ab", 1), ("b", 1)] {
        assert_eq!(
            service.of(&session, "POST", &format!("/v1/semaphores?name={name}&limit=2&id={id}&wait=20s")).0,
            200
        );
    }
    for (query, names, more) in [("limit=2", "a2 ab1", true), ("after=a", "ab1 b1", false), ("name=a", "a2", false)] {
        let page = service.get(&format!("/v1/semaphores?{query}"));
        let listed = page["semaphores"].as_array().expect("a list").iter();
        let listed: Vec<String> =
            listed.map(|it| format!("{}{}", it["name"].as_str().expect("a name"), it["used"])).collect();
        assert_eq!((listed.join(" ").as_str(), &page["more"]), (names, &json!(more)), "{query}");
    }
}

#[test]
fn a_duration_that_lockctl_rejects_is_rejected_as_a_parameter_too() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    service.get("/v1/locks");
    let session = service.open("job", 60_000);
    for (path, advice) in [
        ("/v1/once?name=a&period=5M", "m (minutes)"),
        ("/v1/once?name=b&period=1M", "2630016s"),
        ("/v1/once?name=c&period=1month", "2630016s"),
        ("/v1/once?name=d&period=1y", "differ in length"),
        ("/v1/once?name=e&period=366d&offset=5M", "m (minutes)"),
        ("/v1/locks?name=f&wait=0M", "m (minutes)"),
    ] {
        let (status, answer) = service.of(&session, "POST", path);
        assert!(status == 400 && answer.to_string().contains(advice), "{path}: {status} {answer}");
    }
}

#[test]
fn a_period_can_use_any_fixed_length_unit() {
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    service.get("/v1/locks");
    let session = service.open("job", 60_000);
    for (number, query) in
        ["period=5m", "period=5min", "period=1h30m&offset=0", "period=1.5h", "period=2630016s&offset=5m"]
            .iter()
            .enumerate()
    {
        let (status, answer) = service.of(&session, "POST", &format!("/v1/once?name={number}&{query}"));
        assert_eq!(status, 200, "{query}: {answer}");
    }
}

#[test]
fn a_job_runs_once_per_period_and_again_only_after_a_failure_with_retry() {
    let server = Server::start();
    let services = [(); 2].map(|()| Service::start(&server.endpoint));
    let [one, other] = [("one", &services[0]), ("other", &services[1])].map(|(name, service)| {
        service.get("/v1/locks");
        let session = service.open(name, 60_000);
        move |method: &str, path: &str| service.of(&session, method, path)
    });
    let release = |name: &str| {
        let path = format!("/v1/locks?name={name}");
        one("DELETE", &path);
        other("DELETE", &path);
        until("the lock is free", || services[0].get(&path)["locks"] == json!([]));
    };
    let token = one("POST", RUN).1["locks"][0]["token"].clone();
    assert!(
        token.is_u64() && one("POST", RUN).1["locks"][0]["token"] == token,
        "a repeated request has the same result"
    );
    let (status, answer) = other("POST", RUN);
    assert_eq!((status, &answer["skipped"], &answer["holder"]["client"]), (409, &json!("active"), &json!("one")));
    release("report");
    for (status, answer) in [one("POST", RUN), other("POST", RUN)] {
        assert_eq!((status, &answer["skipped"], &answer["mark"]["client"]), (409, &json!("done"), &json!("one")));
    }

    let retry = "/v1/once?name=upload&period=366d&retry=true";
    assert_eq!(one("POST", retry).0, 200);
    release("upload");
    assert_eq!((other("POST", retry).0, other("PUT", "/v1/once?name=upload").0), (200, 200));
    release("upload");
    assert_eq!(one("POST", retry).1["mark"]["client"], "other");
}
