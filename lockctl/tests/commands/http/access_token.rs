//! Tests for who may call a service that holds a client certificate.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::{Value, json};

use super::browser::Browser;
use super::caller::{Process, Service, agent};
use super::is_installed;
use crate::permissions::{REMEDY, Site};
use crate::program::{exit_of, lockctl, until};

const SERVE: &str = "serve --listen 127.0.0.1:0";

/// The `Authorization` header value for the token in this file.
fn bearer(site: &Site, file: &str) -> String {
    format!("Bearer {}", fs::read_to_string(site.path(file)).expect("a token").trim())
}

/// Sends a request once the service has reached the cluster.
fn ask(service: &Service, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, Value) {
    until("the service is ready", || {
        agent().get(format!("{}/readyz", service.url)).call().is_ok_and(|it| it.status() == 200)
    });
    service.ask(method, path, headers, body)
}

#[test]
fn a_local_caller_without_the_token_cannot_end_a_freeze() {
    let site = Site::start(None);
    let freeze = site.json("shop", "reserve deploy --as freeze --forever");
    let service = Service::spawn(site.command("shop", &format!("{SERVE} --token-file token")));
    let release = format!("/v1/reservations?id={}", freeze["id"]);

    for (method, path) in [("DELETE", &*release), ("POST", "/v1/session"), ("GET", "/v1/locks"), ("GET", "/metrics")] {
        let (status, answer) = ask(&service, method, path, &[], "");
        assert!(status == 401 && answer.to_string().contains("--token-file"), "{method} {path}: {status} {answer}");
    }
    site.expect("nightly", "run --try deploy -- true", 75, "reserved by freeze");

    assert_eq!(ask(&service, "DELETE", &release, &[("Authorization", &bearer(&site, "token"))], "").0, 200);
    site.expect("nightly", "run --wait 20s deploy -- true", 0, "");
}

#[test]
fn a_service_with_a_certificate_starts_only_with_a_token_or_if_it_trusts_local_processes() {
    let site = Site::start(None);
    for (value, expected) in [("", "--token-file"), ("false", "--trust-local"), ("maybe", "LOCK_TRUST_LOCAL")] {
        let log = fs::File::create(site.path("log")).expect("created");
        let mut command = site.command("shop", SERVE);
        let mut service = Process(command.env("LOCK_TRUST_LOCAL", value).stderr(log).spawn().expect("it starts"));
        assert_eq!(exit_of(&mut service.0), Some(2), "{value}");
        let said = fs::read_to_string(site.path("log")).expect("read");
        assert!(said.contains(expected), "{value}: {said}");
    }

    for (flags, variable, expected) in [
        (" --trust-local", "", 201),
        ("", "true", 201),
        (" --token-file token", "true", 201),
        (" --token-file token --require-token", "true", 401),
    ] {
        let mut command = site.command("shop", &format!("{SERVE}{flags}"));
        command.env("LOCK_TRUST_LOCAL", variable);
        assert_eq!(ask(&Service::spawn(command), "POST", "/v1/session", &[], "").0, expected, "{flags} {variable}");
    }
}

#[test]
fn a_service_with_a_certificate_needs_no_token_on_a_local_socket() {
    if !is_installed("curl") {
        return;
    }
    let site = Site::start(None);
    let _service = Service::spawn(site.command("shop", "serve --listen unix:socket"));
    let mut curl = Command::new("curl");
    curl.current_dir(site.path("")).args(["-sS", "--fail", "--unix-socket", "socket", "http://localhost/v1/locks"]);
    until("it lists the locks", || curl.output().expect("it runs").status.success());
}

#[test]
fn the_token_gives_no_permission_that_the_certificate_lacks() {
    let site = Site::start(None);
    let freeze = site.json("shop", "reserve deploy --as freeze --forever");
    let force = json!({ "name": "deploy", "token": freeze["token"] }).to_string();
    for (client, expected, text) in [("nightly", 403, REMEDY), ("operator", 200, "")] {
        let service = Service::spawn(site.command(client, &format!("{SERVE} --token-file token")));
        let token = bearer(&site, "token");
        let (status, answer) = ask(&service, "POST", "/v1/force-release", &[("Authorization", &token)], &force);
        assert!(status == expected && answer.to_string().contains(text), "{client}: {status} {answer}");
    }
}

#[test]
fn the_manuals_commands_start_the_service_and_send_its_token() {
    if !is_installed("curl") {
        return;
    }
    let page = include_str!("../../../../docs/operate/http-service.md");
    let line = |start| page.lines().find(|line| line.starts_with(start)).expect(start);
    let site = Site::start(None);
    let arguments: Vec<_> = line("lockctl serve").split(' ').skip(1).chain(["--listen", "127.0.0.1:0"]).collect();
    let mut serve = lockctl("", &arguments);
    serve.current_dir(site.path(".."));
    let service = Service::spawn(serve);

    let mut curl = Command::new("sh");
    curl.current_dir(site.path("..")).args(["-c", &line("echo ").replace("127.0.0.1:7180", &service.url)]);
    until("it lists the locks", || curl.output().expect("it runs").stdout.starts_with(br#"{"locks":[]"#));
}

#[test]
fn the_systemd_unit_requires_a_token_that_its_group_can_read() {
    let site = Site::start(None);
    let unit = include_str!("../../../../contrib/systemd/plumeria-http.service");
    let unit = unit.replace("/var/lib/plumeria-http/", "");
    let setting = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).expect(key);
    // The plumeria group can read a member's key, so the callers need a different group.
    assert_eq!([setting("Group"), setting("StateDirectoryMode")], ["plumeria-http", "0750"]);
    assert!(include_str!("../../../../contrib/systemd/plumeria.sysusers").contains("g plumeria-http"));

    let prepare = || {
        let mut shell = Command::new("sh");
        assert!(
            shell.current_dir(site.path("")).args(["-c", setting("ExecStartPre")]).status().expect("it runs").success()
        );
        assert_eq!(fs::metadata(site.path("token")).expect("a token").permissions().mode() & 0o777, 0o640);
        bearer(&site, "token")
    };
    let token = prepare();
    // A token that the service created itself is private.
    fs::set_permissions(site.path("token"), fs::Permissions::from_mode(0o600)).expect("changed");
    assert_eq!(prepare(), token);

    let line = setting("ExecStart").replace("/usr/bin/lockctl serve", SERVE);
    let service = Service::spawn(site.command("shop", &line));
    assert_eq!(ask(&service, "POST", "/v1/session", &[], "").0, 401);
    assert_eq!(ask(&service, "POST", "/v1/session", &[("Authorization", &token)], "").0, 201);
}

#[test]
fn the_page_asks_for_the_token_and_explains_why_it_cannot_force_a_release() {
    let site = Site::start(None);
    site.expect("shop", "reserve deploy --as freeze --forever", 0, "");
    let service = Service::spawn(site.command("nightly", &format!("{SERVE} --token-file token")));
    let token = json!(fs::read_to_string(site.path("token")).expect("a token").trim());
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };

    page.wait("document.getElementById('sign-in').open");
    page.evaluate(&format!("document.getElementById('sign-in-token').value = {token}"));
    page.click("#sign-in button");
    page.wait_for_text("#rows", "deploy");

    page.evaluate("location.hash = 'lock=deploy'");
    page.click("#details .take");
    page.evaluate(&format!("document.getElementById('force-token').value = {token}"));
    page.click("#force .danger");
    page.wait_for_text("#force-problem", REMEDY);
}
