//! The web page with HTTPS and limited permissions, and behind the reverse proxies that the manual configures.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use rcgen::{CertifiedKey, generate_simple_self_signed};

use super::browser::Browser;
use super::caller::{Process, Service};
use super::is_installed;
use crate::program::until;
use crate::server::Server;
use crate::tls::{configured, start_with_rules};

const TOKEN: &str = "the-access-token-of-this-test";
const SIGN_IN_IS_OPEN: &str = "document.getElementById('sign-in').open";

/// Takes the reservation `taken` away. Then kills the service, and tries the same with `kept`.
fn take_away_until_the_service_dies(page: &Browser, service: Service, [taken, kept]: [&str; 2]) {
    let open_form = |name: &str| {
        page.evaluate(&format!("location.hash = 'lock={name}'"));
        page.wait_for_text("#details-name", name);
        page.click(".take");
    };
    open_form(taken);
    page.submit_token("force", TOKEN);
    page.wait_for_text("#force-result", "This lock was taken from alice");
    open_form(kept);
    drop(service);
    page.submit_token("force", TOKEN);
    page.wait_for_text("#force-result", "The outcome is unknown: the service did not confirm");
    page.wait_for_text("#health", "Disconnected");
}

#[test]
fn with_https_and_rules_for_one_prefix_the_page_checks_the_token_and_forces_a_release() {
    let rules = "[[rule]]\nclient = 'me'\nprefix = 'team/'\nmay = ['list', 'force-release']\n\
                 [[rule]]\nclient = 'me'\nmay = ['acquire', 'reserve']";
    let cluster = start_with_rules("", Some(rules));
    let dir = cluster.dir.path();
    for name in ["team/a", "team/b", "secret/c"] {
        let reserved = configured(dir, &["reserve", name, "--as", "alice", "--for", "1h"]).output().expect("it runs");
        assert!(reserved.status.success(), "{reserved:?}");
    }
    let CertifiedKey { cert, signing_key } = generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("made");
    for (file, text) in [("web.pem", &*cert.pem()), ("web.key", &signing_key.serialize_pem()), ("token", TOKEN)] {
        fs::write(dir.join(file), text).expect("written");
    }
    let line = "serve --listen 127.0.0.1:0 --token-file token --https-cert web.pem --https-key web.key";
    let mut serve = configured(dir, &line.split(' ').collect::<Vec<_>>());
    serve.current_dir(dir);
    let service = Service::spawn(serve);
    assert!(service.url.starts_with("https://"));
    let Some(page) = Browser::open(&service.url, 390, "light") else { return };

    page.wait(SIGN_IN_IS_OPEN);
    for wrong in ["wrong", "пароль"] {
        page.submit_token("sign-in", wrong);
        page.wait_for_text("#sign-in-problem", "That is not this service");
    }
    // Responses to requests without the token now arrive after the sign-in.
    page.add_latency(1000);
    page.submit_token("sign-in", TOKEN);
    page.wait_for_text("#rows", "team/b");
    page.add_latency(0);
    page.wait_for_text("#scope", "“team/”");
    assert_eq!(page.evaluate(SIGN_IN_IS_OPEN), false);
    assert!(!page.text("#rows").contains("secret/c"));
    page.evaluate("location.hash = 'lock=secret/c'");
    page.wait("document.querySelector('#details-content > .problem') !== null");
    take_away_until_the_service_dies(&page, service, ["team/a", "team/b"]);
}

/// Starts a proxy in front of a service, with the manual's configuration. Returns it with its address.
fn start_proxy(program: &str, dir: &Path, service: &Service) -> (Process, String) {
    let address = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port").to_string();
    let samples = test_cluster::manual::samples("docs/operate/http-service.md", ".*");
    let sample = |start: &str| {
        let sample = samples.iter().find(|sample| sample.starts_with(start)).expect(start);
        sample.replace("127.0.0.1:8180", &address).replace("127.0.0.1:7180", &service.url[7..])
    };
    let file = dir.join(program);
    let mut command = Command::new(program);
    let configuration = if program == "nginx" {
        command.args(["-e", "stderr", "-p"]).arg(dir).arg("-c");
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path temp;"));
        let server = format!("server {{ listen {address}; {} }}", sample("location /"));
        format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {} {server} }}",
            paths.join(" ")
        )
    } else {
        command.arg("-f");
        format!("global\n    maxconn 100\n{}", sample("listen "))
    };
    fs::write(&file, configuration).expect("written");
    let proxy = Process(command.arg(file).stderr(Stdio::null()).spawn().expect("it starts"));
    until("the proxy listens", || TcpStream::connect(&address).is_ok());
    (proxy, address)
}

#[test]
fn the_page_works_behind_a_proxy_and_treats_a_proxy_error_page_as_an_unknown_outcome() {
    let server = Server::start();
    let dir = tempfile::tempdir().expect("a directory");
    let token = dir.path().join("token").display().to_string();
    fs::write(&token, TOKEN).expect("written");
    let Some(page) = Browser::open("about:blank", 1280, "light") else { return };
    for program in ["nginx", "haproxy"].into_iter().filter(|program| is_installed(program)) {
        for name in [program, "kept"] {
            server.text(&["reserve", name, "--as", "alice", "--for", "1h"]);
        }
        let service =
            Service::start_with(&server.endpoint, "127.0.0.1:0", &["--token-file", &token, "--require-token"]);
        let (_proxy, address) = start_proxy(program, dir.path(), &service);
        page.navigate(&format!("http://{address}"));
        page.wait(SIGN_IN_IS_OPEN);
        page.submit_token("sign-in", TOKEN);
        page.wait_for_text("#rows", "kept");
        take_away_until_the_service_dies(&page, service, [program, "kept"]);
    }
}
