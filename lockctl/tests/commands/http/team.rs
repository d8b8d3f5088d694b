//! Tests for the service and its page with permissions for only some prefixes, and with files that change.

use std::fs;

use serde_json::{Value, json};

use super::browser::Browser;
use super::caller::{Service, agent};
use crate::program::until;
use crate::tls::{configured, start_with_rules};

/// The client may acquire any name, and list these prefixes. It is only allowed enough watches for one prefix.
fn rules(prefixes: &[&str]) -> String {
    let list = |prefix| format!("[[rule]]\nclient = 'me'\nprefix = '{prefix}'\nmay = ['list']\n");
    prefixes.iter().map(list).collect::<String>()
        + "[[rule]]\nclient = 'me'\nmay = ['acquire']\nquota = { watches = 2 }"
}

fn names(rows: &Value) -> String {
    let mut names: Vec<_> = rows.as_array().into_iter().flatten().filter_map(|row| row["name"].as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names.join(" ")
}

#[test]
fn the_page_shows_everything_a_team_may_list_and_follows_permission_changes() {
    let cluster = start_with_rules("", Some(&rules(&["team/", "public/", "team/j"])));
    let service =
        Service::spawn(configured(cluster.dir.path(), &["serve", "--trust-local", "--listen", "127.0.0.1:0"]));
    let [one, other] = ["one", "other"].map(|name| service.open(name, 600_000));
    service.acquire(&one, "team/a");
    let permit = "/v1/semaphores?name=public/s&limit=1";
    for path in [permit, "/v1/once?name=team/job&period=366d", "/v1/once?name=secret/job&period=366d"] {
        assert_eq!(service.of(&other, "POST", path).0, 200);
    }
    let lists = |path: &str, key: &str, expected: &str| {
        until(path, || names(&service.ask("GET", path, &[], "").1[key]) == expected)
    };
    lists("/v1/search", "rows", "public/s team/a team/job");
    lists("/v1/search?list=jobs", "rows", "team/job");
    lists("/v1/search?list=marks", "rows", "team/job");
    lists("/v1/history", "records", "public/s team/a team/job");
    assert_eq!(service.get("/v1/status")["prefixes"], json!(["public/", "team/"]));
    for path in
        ["why?name=secret/job", "changes?name=secret/job", "history?name=secret/job", "history?prefix=t", "locks"]
    {
        assert_eq!(service.ask("GET", &format!("/v1/{path}"), &[], "").0, 403, "{path}");
    }

    if let Some(page) = Browser::open(&service.url, 1280, "light") {
        page.wait_for_text("#scope", "“public/” or “team/”");
        let _waits =
            [service.wait_in_background(&one, permit), service.wait_in_background(&other, "/v1/locks?name=team/a")];
        page.wait_for_text("#deadlocks", "Possible deadlock");
        for (place, part, text) in [
            ("lock=team/a", "#details .chain", "public/s"),
            ("list=jobs", "#rows", "once per"),
            ("list=waits", "#rows", "team/a"),
            ("list=sessions", "#rows", "lockctl serve"),
        ] {
            page.evaluate(&format!("location.hash = '{place}'"));
            page.wait_for_text(part, text);
        }
        assert_eq!(page.errors(), [""; 0]);
    }

    fs::write(cluster.dir.path().join("rules.toml"), rules(&["secret/"])).expect("written");
    lists("/v1/search", "rows", "secret/job");
    fs::write(cluster.dir.path().join("rules.toml"), rules(&[])).expect("written");
    for path in ["search", "search?list=sessions", "search?list=jobs", "history", "deadlocks"] {
        until(path, || service.ask("GET", &format!("/v1/{path}"), &[], "").0 == 403);
    }
}

#[test]
fn status_reports_a_members_invalid_files_and_a_gauge_reports_the_services() {
    let cluster = start_with_rules("", Some(&rules(&[])));
    let dir = cluster.dir.path();
    let service = Service::spawn(configured(dir, &["serve", "--trust-local", "--listen", "127.0.0.1:0"]));
    for file in ["rules.toml", "member.pem"] {
        fs::write(dir.join(file), "").expect("written");
    }
    until("the status warns", || {
        let stderr = String::from_utf8(configured(dir, &["status"]).output().expect("it runs").stderr).expect("text");
        ["access rules", "TLS files"].iter().all(|what| stderr.contains(&format!("member 1 rejected its {what}")))
    });
    for (content, gauge) in [(Vec::new(), 1), (fs::read(dir.join("me.pem")).expect("a file"), 0)] {
        fs::write(dir.join("me.pem"), content).expect("written");
        let page =
            agent().get(format!("{}/metrics", service.url)).call().expect("an answer").body_mut().read_to_string();
        assert!(page.expect("text").contains(&format!("plumeria_http_file_rejected{{file=\"tls\"}} {gauge}")));
    }
}
