//! Tests for the service on a Unix socket and with HTTPS, and for the addresses that it rejects.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use rcgen::{CertificateParams, CertifiedKey, date_time_ymd, generate_simple_self_signed};

use super::caller::{Process, Service, agent, ask as request};
use super::is_installed;
use crate::program::{Lines, NO_SERVER, lockctl, output, until};

/// Starts a service and returns its address.
fn start(arguments: &[&str]) -> (Process, String) {
    let mut service = lockctl(NO_SERVER, &[&["serve"], arguments].concat());
    let mut service = Process(service.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts"));
    let line = Lines::of(service.0.stdout.take()).next().expect("it serves");
    (service, line.strip_prefix("serving at ").expect("the address").to_owned())
}

/// Fetches the cluster's status with curl.
fn ask(arguments: &[&str]) -> String {
    let output = Command::new("curl").args(["-sS", "--fail"]).args(arguments).output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn only_the_same_user_can_use_a_local_socket() {
    if !is_installed("curl") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory with a short name");
    let path = dir.path().join("locks");
    let path = path.to_str().expect("text");
    let (service, address) = start(&["--listen", &format!("unix:{path}")]);
    assert_eq!(address, format!("unix:{path}"));
    assert_eq!(fs::metadata(path).expect("it exists").permissions().mode() & 0o077, 0);
    let answer = ask(&["--unix-socket", path, "http://localhost/v1/status"]);
    assert!(answer.starts_with(r#"{"serving":false"#), "{answer}");
    drop(service);
}

#[test]
fn with_a_certificate_the_service_speaks_https_and_refuses_an_expired_one() {
    if !is_installed("curl") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let [certificate, key] = ["certificate", "key"].map(|name| dir.path().join(name).display().to_string());
    // As if it had been copied out of a YAML file on Windows.
    fs::write(&certificate, format!("\u{feff}  {}", cert.pem().replace('\n', "\r\n  "))).expect("written");
    fs::write(&key, signing_key.serialize_pem()).expect("written");
    let (service, address) = start(&["--listen", "127.0.0.1:0", "--https-cert", &certificate, "--https-key", &key]);
    let port = address.rsplit(':').next().expect("a port");
    let trusted = dir.path().join("trusted").display().to_string();
    fs::write(&trusted, cert.pem()).expect("written");
    let answer = ask(&["--cacert", &trusted, &format!("https://localhost:{port}/v1/status")]);
    assert!(answer.starts_with(r#"{"serving":false"#), "{answer}");
    let answer = ask(&[&format!("http://localhost:{port}/v1/status")]);
    assert!(answer.starts_with("curl: "), "{answer}");

    let mut expired = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    expired.not_after = date_time_ymd(2020, 1, 2);
    fs::write(&certificate, expired.self_signed(&signing_key).expect("a certificate").pem()).expect("written");
    let answer = ask(&["--cacert", &trusted, &format!("https://localhost:{port}/v1/status")]);
    assert!(answer.contains("expired at 2020-01-02T00:00:00Z; renew it (until this"), "{answer}");
    drop(service);
    let arguments = ["serve", "--listen", "127.0.0.1:0", "--https-cert", &certificate, "--https-key", &key];
    let (exit, _, stderr) = output(NO_SERVER, &arguments);
    assert!(exit == 2 && stderr.contains("expired at 2020-01-02"), "{stderr}");
}

#[test]
fn an_address_reachable_from_other_hosts_needs_https_and_a_token() {
    // The service rejects the address before binding it, so the address need not exist.
    let (exit, _, stderr) = output(NO_SERVER, &["serve", "--listen", "192.0.2.1:7180"]);
    assert_eq!(exit, 2);
    assert!(stderr.contains("--https-cert, --https-key and --token-file"), "{stderr}");
}

#[test]
fn a_start_that_cannot_write_its_token_can_be_repeated() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token").display().to_string();
    // Like a full disk, this limit lets the process create a file but not write to it.
    let script = r#"trap '' XFSZ; ulimit -f 0; exec "$0" serve --listen 127.0.0.1:0 --token-file "$1""#;
    let mut limited = Command::new("sh");
    limited.args(["-c", script, env!("CARGO_BIN_EXE_lockctl"), &file]).env("LOCK_ENDPOINTS", NO_SERVER);
    assert_eq!(limited.output().expect("it runs").status.code(), Some(2));
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
    let _service = Service::start_with(NO_SERVER, "127.0.0.1:0", &["--token-file", &file]);
    assert_eq!(fs::metadata(&file).expect("it exists").permissions().mode() & 0o777, 0o600);
}

#[test]
fn the_service_answers_although_its_output_is_blocked() {
    let (mut full, _unread) = UnixStream::pair().expect("two sockets");
    full.set_nonblocking(true).expect("set");
    while full.write(b"x").is_ok() {}
    full.set_nonblocking(false).expect("set");
    let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let address = free.expect("a free port").to_string();
    let blocked = || std::os::fd::OwnedFd::from(full.try_clone().expect("a copy"));
    let mut service = lockctl(NO_SERVER, &["serve", "--verbose", "--listen", &address]);
    let _service = Process(service.stdout(blocked()).stderr(blocked()).spawn().expect("it starts"));
    let url = format!("http://{address}");
    until("it answers", || matches!(request(&agent(), &url, "POST", "/v1/session", &[], ""), Ok((201, _))));
}
