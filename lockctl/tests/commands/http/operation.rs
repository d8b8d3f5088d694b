//! Tests for the service under a supervisor and behind a proxy: probes, signals, changed files and limits.

use std::fs;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

use lock_client::blocking::block_on;
use rustix::process::Signal;

use super::caller::{Process, Service, agent, ask};
use crate::program::{Lines, NO_SERVER, exit_of, lockctl, signal, until};
use crate::server::Server;

/// The status and body of a response.
fn probe(url: &str, path: &str) -> (u16, String) {
    let mut answer = agent().get(format!("{url}{path}")).call().expect("an answer");
    (answer.status().as_u16(), answer.body_mut().read_to_string().expect("text"))
}

#[test]
fn readiness_follows_the_cluster_and_metrics_count_the_callers() {
    let server = Server::start();
    let second = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port").to_string();
    let service = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--lease", "1s", "--metrics-listen", &second]);
    let second = format!("http://{second}");
    service.acquire(&service.open("job", 60_000), "a");
    let (_, metrics) = probe(&second, "/metrics");
    for line in ["plumeria_http_sessions 1", "plumeria_http_held 1", "plumeria_http_answers_total{code=\"201\"} 1"] {
        assert!(metrics.lines().any(|known| known == line), "{line}: {metrics}");
    }
    assert_eq!((probe(&second, "/v1/locks").0, probe(&service.url, "/metrics").0), (404, 200));
    for (sent, status) in [(Signal::STOP, 503), (Signal::CONT, 200)] {
        test_cluster::signal(server.cluster.pid(1), sent);
        until("readiness changes", || probe(&service.url, "/readyz").0 == status);
        assert_eq!(probe(&second, "/healthz").0, 200);
    }
}

#[test]
fn a_graceful_shutdown_lets_a_holder_finish_and_leaves_no_session_behind() {
    let server = Server::start();
    let mut service = Service::start(&server.endpoint);
    let [holder, waiter] = ["holder", "waiter"].map(|name| service.open(name, 60_000));
    let token = service.acquire(&holder, "a");
    let mut waits = service.wait_in_background(&waiter, "/v1/locks?name=a");
    until("it waits", || service.waiters("locks", "a") == ["waiter"]);
    signal(&service.process.0, Signal::TERM);
    let mut answer = String::new();
    waits.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.0 503") && answer.contains("is shutting down"), "{answer}");
    assert_eq!((probe(&service.url, "/readyz").0, service.ask("POST", "/v1/session", &[], "").0), (503, 503));
    assert_eq!(service.of(&holder, "PUT", "/v1/session").1["held"][0]["token"], token);
    service.acquire(&holder, "b");
    assert_eq!(service.of(&holder, "DELETE", "/v1/session").0, 200);
    assert_eq!(exit_of(&mut service.process.0), Some(0));
    assert_eq!(block_on(server.connect().sessions()).expect("an answer").len(), 1);
}

#[test]
fn callers_keep_their_locks_when_the_shutdown_does_not_wait_for_them() {
    let server = Server::start();
    for (timeout, signals) in [("100ms", &[Signal::TERM][..]), ("1h", &[Signal::TERM, Signal::INT])] {
        let mut service = Service::start_with(&server.endpoint, "127.0.0.1:0", &["--stop-timeout", timeout]);
        for number in 0..20 {
            service.acquire(&service.open("job", 60_000), &format!("{timeout}/{number}"));
        }
        for sent in signals {
            signal(&service.process.0, *sent);
        }
        assert_eq!(exit_of(&mut service.process.0), Some(0));
        let (locks, _) = block_on(server.connect().locks_page(timeout, None, 100)).expect("an answer");
        assert_eq!(locks.len(), 20, "the locks end with their leases");
    }
}

#[test]
fn behind_a_proxy_every_request_needs_the_current_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token").display().to_string();
    let old = "the-first-token-of-this-test";
    let new = "the-other-token-of-this-test!";
    fs::write(&file, old).expect("written");
    let service = Service::start_with(NO_SERVER, "127.0.0.1:0", &["--token-file", &file, "--require-token"]);
    let open = |token: &str| {
        service
            .ask("POST", "/v1/session", &[("Host", "locks.example"), ("Authorization", &format!("bearer {token}"))], "")
            .0
    };
    assert_eq!((open(old), service.ask("POST", "/v1/session", &[], "").0), (201, 401));
    assert_eq!((probe(&service.url, "/healthz").0, probe(&service.url, "/metrics").0), (200, 401));
    fs::write(&file, new).expect("written");
    assert_eq!((open(old), open(new)), (401, 201));
    fs::write(&file, "").expect("written");
    signal(&service.process.0, Signal::HUP);
    let (_, status) = service.ask("GET", "/v1/status", &[("Authorization", &format!("Bearer {new}"))], "");
    assert!(status["warnings"][0].as_str().is_some_and(|line| line.contains("at least 16 characters")), "{status}");
    assert_eq!((open(""), open(new)), (401, 201));
}

/// Token file contents that no caller could send, each with part of the expected reason.
fn unusable_tokens() -> [(String, &'static str); 5] {
    let line = "marmalade".repeat(7);
    [
        (format!("{line}\n{line}==\n"), "more than one line"),
        (format!("{line}\r\n{line}==\r\n"), "more than one line"),
        (format!("{line}\u{e4}"), "printable ASCII"),
        (format!("{line}\u{1b}[0m"), "printable ASCII"),
        ("m".repeat(128 << 10), "larger than"),
    ]
}

#[test]
fn a_token_that_no_header_can_carry_does_not_replace_the_working_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token").display().to_string();
    let token = "the-first-token-of-this-test";
    fs::write(&file, token).expect("written");
    let service = Service::start_with(NO_SERVER, "127.0.0.1:0", &["--token-file", &file, "--require-token"]);
    for (contents, reason) in unusable_tokens() {
        fs::write(&file, contents).expect("written");
        let (status, answer) = service.ask("GET", "/v1/status", &[("Authorization", &format!("Bearer {token}"))], "");
        let warning = answer["warnings"][0].as_str().unwrap_or_default();
        assert!(warning.contains(reason) && !warning.contains("marmalade"), "{reason}: {status} {answer}");
    }
}

#[test]
fn a_service_does_not_start_with_a_token_that_no_header_can_carry() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token").display().to_string();
    for (contents, reason) in unusable_tokens() {
        fs::write(&file, contents).expect("written");
        let mut command = lockctl(NO_SERVER, &["serve", "--listen", "127.0.0.1:0", "--token-file", &file]);
        let mut service = Process(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts"));
        assert_eq!(Lines::of(service.0.stdout.take()).next(), None, "{reason}");
        let error = Lines::of(service.0.stderr.take()).next().expect("an error");
        assert!(error.contains(reason) && !error.contains("marmalade"), "{error}");
        assert_eq!(exit_of(&mut service.0), Some(2));
    }
}

#[test]
fn a_token_can_be_any_text_that_a_header_can_carry() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token").display().to_string();
    let service = Service::start_with(NO_SERVER, "127.0.0.1:0", &["--token-file", &file, "--require-token"]);
    let punctuation: String = ('!'..='~').collect();
    let long = "m".repeat(100 << 10);
    for token in ["bWFybWFsYWRl+/bWFybWFsYWRl==", "several words\twith a tab", &punctuation, &long] {
        for (start, end) in [("", ""), ("\n", "\n\n"), ("\u{feff}", "\r\n")] {
            fs::write(&file, format!("{start}{token}{end}")).expect("written");
            let (status, answer) =
                service.ask("POST", "/v1/session", &[("Authorization", &format!("Bearer {token}"))], "");
            assert_eq!(status, 201, "{token:.30}: {answer}");
        }
    }
}

#[test]
fn idle_connections_beyond_the_open_file_limit_do_not_lock_out_callers() {
    let server = Server::start();
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -n 200; exec "$0" serve --listen 127.0.0.1:0"#, env!("CARGO_BIN_EXE_lockctl")]);
    limited.env("LOCK_ENDPOINTS", &server.endpoint).env("LOCK_CONFIG", "/dev/null");
    let service = Service::spawn(limited);
    let session = service.open("job", 60_000);
    let token = service.acquire(&session, "a");
    let address = service.url.trim_start_matches("http://");
    let _idle: Vec<_> = (0..220).map(|_| TcpStream::connect(address).expect("it listens")).collect();
    for path in ["/v1/locks?name=a", "/v1/locks?name=b&wait=20s"] {
        until("a new connection is served", || {
            let answer = ask(&agent(), &service.url, "POST", path, &[("Lock-Session", &session)], "");
            answer.is_ok_and(|(_, answer)| answer["locks"][0]["token"].as_u64() >= Some(token))
        });
    }
}
