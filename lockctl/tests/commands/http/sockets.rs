//! The service on a local socket and with HTTPS, and the addresses that it refuses.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use rcgen::{CertifiedKey, generate_simple_self_signed};

use super::caller::Process;
use super::has;
use crate::program::{Lines, NO_SERVER, lockctl, output};

/// Starts a service and returns its address.
fn start(arguments: &[&str]) -> (Process, String) {
    let mut service = lockctl(NO_SERVER, &[&["serve"], arguments].concat());
    let mut service = Process(service.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts"));
    let line = Lines::of(service.0.stdout.take()).next().expect("it serves");
    (service, line.strip_prefix("serving at ").expect("the address").to_owned())
}

/// The status of the cluster, as curl gets it.
fn ask(arguments: &[&str]) -> String {
    let output = Command::new("curl").args(["-sS", "--fail"]).args(arguments).output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn only_the_same_user_can_use_a_local_socket() {
    if !has("curl") {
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
fn with_a_certificate_the_service_speaks_https() {
    if !has("curl") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let [certificate, key] = ["certificate", "key"].map(|name| dir.path().join(name).display().to_string());
    fs::write(&certificate, cert.pem()).expect("written");
    fs::write(&key, signing_key.serialize_pem()).expect("written");
    let (service, address) = start(&["--listen", "127.0.0.1:0", "--https-cert", &certificate, "--https-key", &key]);
    let port = address.rsplit(':').next().expect("a port");
    let answer = ask(&["--cacert", &certificate, &format!("https://localhost:{port}/v1/status")]);
    assert!(answer.starts_with(r#"{"serving":false"#), "{answer}");
    let answer = ask(&[&format!("http://localhost:{port}/v1/status")]);
    assert!(answer.starts_with("curl: "), "{answer}");
    drop(service);
}

#[test]
fn an_address_that_other_hosts_reach_needs_https_and_a_token() {
    // The service refuses the address before it binds it, so the address need not exist.
    let (exit, _, stderr) = output(NO_SERVER, &["serve", "--listen", "192.0.2.1:7180"]);
    assert_eq!(exit, 2);
    assert!(stderr.contains("--https-cert, --https-key and --token-file"), "{stderr}");
}
