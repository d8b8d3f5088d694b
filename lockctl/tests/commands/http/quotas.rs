//! Tests for the service in a cluster with quotas and access rules.

use super::caller::Service;
use crate::program::until;
use crate::tls::{configured, start_with_rules};

#[test]
fn a_rejection_names_the_quota_and_a_service_without_a_session_can_still_list() {
    let rules = "[[rule]]\nclient = 'me'\nprefix = ''\nmay = ['acquire', 'list']\nquota = { sessions = 2, lock-entries = 20, marks = 1 }";
    let cluster = start_with_rules("", Some(rules));
    let serve =
        || Service::spawn(configured(cluster.dir.path(), &["serve", "--trust-local", "--listen", "127.0.0.1:0"]));
    let refuses = |service: &Service, session: &str, path: &str, expected: u16| {
        until(path, || {
            let (status, answer) = service.of(session, "POST", path);
            status == expected && answer["error"].as_str().is_some_and(|text| text.contains("quota"))
        });
    };
    let service = serve();
    let first = service.open("first", 60_000);
    service.acquire(&first, "held");
    assert_eq!(service.of(&first, "POST", "/v1/once?name=job&period=366d").0, 200);
    refuses(&service, &first, "/v1/once?name=other&period=366d", 429);
    let names: String = (0..30).map(|number| format!("&name={number}")).collect();
    refuses(&service, &first, &format!("/v1/locks?wait=20s{names}"), 429);
    refuses(&service, &service.open("second", 60_000), "/v1/locks?name=a", 429);

    let late = serve();
    refuses(&late, &late.open("third", 60_000), "/v1/locks?name=a", 503);
    for search in ["text=held", "list=jobs", "list=sessions&text=first"] {
        until(search, || late.get(&format!("/v1/search?{search}"))["total"] == 1);
    }
    for path in ["/v1/history", "/v1/deadlocks", "/v1/why?name=held"] {
        late.get(path);
    }
}

#[test]
fn jobs_and_the_history_are_protected_like_the_locks() {
    let cluster = start_with_rules("", Some("[[rule]]\nclient = 'me'\nprefix = 'team/'\nmay = ['list']"));
    let service =
        Service::spawn(configured(cluster.dir.path(), &["serve", "--trust-local", "--listen", "127.0.0.1:0"]));
    for list in ["locks", "jobs", "history"] {
        let allowed = format!("/v1/{list}?prefix=team/");
        service.get(&allowed);
        assert_eq!(service.ask("GET", &allowed, &[("Origin", "http://example.org")], "").0, 403, "{list}");
        assert_eq!(service.ask("GET", &format!("/v1/{list}?prefix=other/"), &[], "").0, 403, "{list}");
    }
}
