//! TLS over loopback: which certificates are accepted, and the message for each rejection.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{DialError, Endpoint, Expected, Hello, Listener, Role, Tls, TlsFiles, Welcome, dial};

const DEADLINE: Duration = Duration::from_secs(20);
const HELLO: Hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };

struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

fn ca(name: &str) -> Ca {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let pem = params.self_signed(&key).expect("a certificate").pem();
    Ca { issuer: Issuer::new(params, key), pem }
}

impl Ca {
    fn issue(&self, names: &[&str], serves: bool, until_year: i32) -> (String, String) {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if serves {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
        let key = KeyPair::generate().expect("a key");
        (params.signed_by(&key, &self.issuer).expect("a certificate").pem(), key.serialize_pem())
    }

    fn member(&self, member: u64) -> (String, String) {
        self.issue(&[&format!("member-{member}.plumeria"), "member.plumeria"], true, 3000)
    }

    fn client(&self, name: &str) -> (String, String) {
        self.issue(&[name], false, 3000)
    }
}

fn write(dir: &Path, ca: &Ca, (certificate, key): &(String, String)) {
    for (name, text) in [("it.crt", certificate), ("it.key", key), ("ca.crt", &ca.pem)] {
        std::fs::write(dir.join(name), text).expect("written");
    }
}

fn files(dir: &Path) -> TlsFiles {
    let certificate = dir.join("it.crt");
    let key = dir.join("it.key");
    let authority = dir.join("ca.crt");
    TlsFiles { certificate, key, authority, cluster: "plumeria".into() }
}

/// Writes a process's files and loads them. They last as long as the returned directory.
fn write_and_load(ca: &Ca, pair: &(String, String), member: Option<u64>) -> (TempDir, Tls) {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), ca, pair);
    let tls = match member {
        Some(member) => Tls::member(files(dir.path()), member),
        None => Tls::client(files(dir.path())),
    };
    let tls = tls.expect("the files are right");
    (dir, tls)
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(DEADLINE, test).await.expect("in time") });
}

/// Accepts connections one after another. The receiver gets each accepted caller's names, or the reason it was
/// rejected.
async fn server(tls: Tls) -> (Endpoint, tokio::sync::mpsc::UnboundedReceiver<Result<Vec<String>, String>>) {
    let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("bound");
    let endpoint = Endpoint::Tcp(listener.address().expect("a port").to_string());
    let (sender, outcomes) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok(connection) = listener.accept().await {
            let outcome = async {
                let mut connection = connection.secured(&tls).await?;
                connection.read_hello().await.map_err(|error| error.to_string())?;
                let welcome = Welcome::Accepted { cluster: 0, member: 1 };
                connection.welcome(&welcome).await.map_err(|error| error.to_string())?;
                Ok(connection.names())
            };
            if sender.send(outcome.await).is_err() {
                return;
            }
        }
    });
    (endpoint, outcomes)
}

fn refused(error: DialError) -> String {
    match error {
        DialError::Tls(line) => line,
        other => other.to_string(),
    }
}

/// Dials with this certificate, or with none, and returns the error message from the first read.
async fn refusal(endpoint: &Endpoint, ca: &Ca, shown: Option<&(String, String)>) -> String {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).expect("a certificate")).expect("a root");
    let provider = Arc::new(crate::crypto_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("versions").with_root_certificates(roots);
    let config = match shown {
        None => config.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("a certificate")];
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
            config.with_client_auth_cert(chain, key).expect("a pair")
        }
    };
    let stream = TcpStream::connect(endpoint.to_string()).await.expect("connected");
    let name = "member.plumeria".try_into().expect("a name");
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.expect("the server is accepted");
    drop(stream.write_all(&[0; 51]).await);
    let error = stream.read_u8().await.expect_err("refused");
    crate::handshake::tls_reason(&error).unwrap_or_else(|| error.to_string())
}

#[test]
fn both_sides_check_each_others_certificates() {
    run(async {
        let ca = ca("ours");
        let (_member_dir, member) = write_and_load(&ca, &ca.member(1), Some(1));
        let (_client_dir, client) = write_and_load(&ca, &ca.client("indexer-7"), None);
        let (endpoint, mut outcomes) = server(member).await;
        for expected in [Expected::AnyMember, Expected::Member(1)] {
            let dialled = dial(Some((&client, expected)), &endpoint, &HELLO, DEADLINE).await;
            let (connection, ..) = dialled.expect("welcomed");
            assert!(connection.has_certificate_for("member-1.plumeria"));
            assert!(!connection.has_certificate_for("member-2.plumeria"));
            assert_eq!(outcomes.recv().await.expect("an outcome"), Ok(vec!["indexer-7".to_owned()]));
        }
        let other = dial(Some((&client, Expected::Member(2))), &endpoint, &HELLO, DEADLINE).await;
        let line = refused(other.expect_err("it is member 1"));
        assert!(line.contains("is for member-1.plumeria and member.plumeria, not for member-2.plumeria"), "{line}");
    });
}

#[test]
fn a_caller_without_a_valid_certificate_learns_the_reason_and_the_next_caller_is_served() {
    run(async {
        let (ca, other) = (ca("ours"), ca("theirs"));
        let (_member_dir, member) = write_and_load(&ca, &ca.member(1), Some(1));
        let (_client_dir, client) = write_and_load(&ca, &ca.client("indexer-7"), None);
        let (endpoint, mut outcomes) = server(member).await;
        let stranger = other.client("indexer-7");
        let late = ca.issue(&["indexer-7"], false, 2020);
        for (shown, here, there) in [
            (None, "presented no certificate", "requires a certificate"),
            (Some(&stranger), "is not from a trusted CA", "does not trust the CA that issued it"),
            (Some(&late), "the peer's certificate has expired", "rejected our certificate as expired"),
        ] {
            let line = refusal(&endpoint, &ca, shown).await;
            assert!(line.contains(there), "{line}");
            let line = outcomes.recv().await.expect("an outcome").expect_err("refused");
            assert!(line.contains(here), "{line}");
            let dialled = dial(Some((&client, Expected::AnyMember)), &endpoint, &HELLO, DEADLINE).await;
            dialled.expect("the next is served");
            outcomes.recv().await.expect("an outcome").expect("accepted");
        }
    });
}

#[test]
fn a_side_without_tls_is_named_in_the_error() {
    run(async {
        let ca = ca("ours");
        let (_member_dir, member) = write_and_load(&ca, &ca.member(1), Some(1));
        let (_client_dir, client) = write_and_load(&ca, &ca.client("indexer-7"), None);
        let (endpoint, mut outcomes) = server(member).await;
        let error = dial(None, &endpoint, &HELLO, DEADLINE).await.expect_err("refused");
        assert!(error.wants_tls(), "{error}");
        let line = error.to_string();
        assert!(line.contains("the peer speaks TLS, but this process has no certificate"), "{line}");
        let line = outcomes.recv().await.expect("an outcome").expect_err("refused");
        assert!(line.contains("does not speak TLS"), "{line}");

        let plain = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("bound");
        let at = Endpoint::Tcp(plain.address().expect("a port").to_string());
        let serving = async {
            let mut connection = plain.accept().await.expect("a connection");
            connection.read_hello().await.expect_err("no hello").to_string()
        };
        let (dialled, line) = tokio::join!(dial(Some((&client, Expected::AnyMember)), &at, &HELLO, DEADLINE), serving);
        assert!(line.contains("the peer speaks TLS"), "{line}");
        let line = refused(dialled.expect_err("refused"));
        assert!(line.contains("may be full or have no healthy member") && line.contains("not use TLS"), "{line}");
    });
}

#[test]
fn the_dial_timeout_applies_to_each_round_trip() {
    const ROUND_TRIP: Duration = Duration::from_millis(1200);
    run(async {
        let ca = ca("ours");
        let (_member_dir, member) = write_and_load(&ca, &ca.member(1), Some(1));
        let (_client_dir, client) = write_and_load(&ca, &ca.client("indexer-7"), None);
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("bound");
        let at = Endpoint::Tcp(listener.address().expect("a port").to_string());
        let serving = async {
            let connection = listener.accept().await.expect("a connection");
            tokio::time::sleep(ROUND_TRIP).await;
            let mut connection = connection.secured(&member).await.expect("a handshake");
            connection.read_hello().await.expect("a hello");
            tokio::time::sleep(ROUND_TRIP).await;
            connection.welcome(&Welcome::Accepted { cluster: 7, member: 1 }).await.expect("written");
        };
        let dialling = dial(Some((&client, Expected::AnyMember)), &at, &HELLO, 2 * ROUND_TRIP);
        assert_eq!(tokio::join!(dialling, serving).0.expect("welcomed").2, 1);
    });
}

#[test]
fn a_full_queue_delays_clients_but_not_members_and_skips_disconnected_clients() {
    run(async {
        let ca = ca("ours");
        let (_member_dir, member) = write_and_load(&ca, &ca.member(1), Some(1));
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("bound");
        let at = Endpoint::Tcp(listener.address().expect("a port").to_string());
        let queue = crate::HandshakeQueue::default();
        let secured = async || {
            let connection = listener.accept().await.expect("a connection");
            connection.secured_in_turn(&member, Some(&queue)).await.expect("no refusal").is_some()
        };
        let dial = async |expected, limit| drop(dial(Some((&member, expected)), &at, &HELLO, limit).await);
        let blocked = queue.block();
        assert!(tokio::join!(secured(), dial(Expected::Member(1), DEADLINE)).0);
        let impatient = async {
            dial(Expected::AnyMember, Duration::from_millis(500)).await;
            drop(blocked);
        };
        assert!(!tokio::join!(secured(), impatient).0);
        assert!(tokio::join!(secured(), dial(Expected::AnyMember, DEADLINE)).0);
    });
}

#[test]
fn a_client_that_stalls_in_its_handshake_counts_as_waiting_and_is_not_rejected_when_it_leaves() {
    run(async {
        let ca = ca("ours");
        let (_member_dir, member) = write_and_load(&ca, &ca.member(1), Some(1));
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("bound");
        let name = member.expected_name(Expected::AnyMember).expect("a name");
        let mut client = rustls::ClientConnection::new(member.configs().client, name).expect("a client");
        let mut socket = std::net::TcpStream::connect(listener.address().expect("a port")).expect("connected");
        client.write_tls(&mut socket).expect("its first message is sent");
        socket.set_nonblocking(true).expect("set");
        let socket = tokio::net::TcpStream::from_std(socket).expect("registered");

        let queue = crate::HandshakeQueue::default();
        let connection = listener.accept().await.expect("a connection");
        let leave = async {
            socket.peek(&mut [0]).await.expect("the member answers");
            assert!(queue.longest_wait() > Duration::ZERO);
            drop(socket);
        };
        let (secured, ()) = tokio::join!(connection.secured_in_turn(&member, Some(&queue)), leave);
        assert!(secured.expect("no rejection").is_none());
        assert_eq!(queue.longest_wait(), Duration::ZERO);
    });
}

#[test]
fn a_client_certificate_with_a_members_names_cannot_serve() {
    run(async {
        let ca = ca("ours");
        let false_member = ca.issue(&["member-1.plumeria", "member.plumeria"], false, 3000);
        let (_member_dir, server_tls) = write_and_load(&ca, &false_member, None);
        let (_client_dir, client) = write_and_load(&ca, &ca.client("indexer-7"), None);
        let (endpoint, _outcomes) = server(server_tls).await;
        let dialled = dial(Some((&client, Expected::AnyMember)), &endpoint, &HELLO, DEADLINE).await;
        let line = refused(dialled.expect_err("refused"));
        assert!(
            line.contains("server authentication, because its extended key usage allows only client authentication"),
            "{line}"
        );
    });
}

/// An X.509 version 1 certificate, as `openssl x509 -req` produces without extensions.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----\n\
MIIBFjCBvQIUMoyI88y5JKfLnxC0lQgzm5UZ/jYwCgYIKoZIzj0EAwIwDTELMAkG\n\
A1UEAwwCdjEwIBcNMjYxMjIyMDA1MzQ2WhgPMjEyNjExMjgwMDUzNDZaMA0xCzAJ\n\
BgNVBAMMAnYxMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEukDMBjed5229EYwU\n\
G8IqMMsiYAdwkiPmkPhPTJijQedP6rkD6z+eS3J3QBZWe4HGsMq3O2G2r8ZFOhg2\n\
38DlTjAKBggqhkjOPQQDAgNIADBFAiEAy0snTPpr2eR1brY7FkXcBMPaI0nMe5tv\n\
qCIyEabspz8CIDEvUrriTYP7aKS67QaxL7f6Vl2kFpwscxM+OU2C0Kie\n\
-----END CERTIFICATE-----\n";

#[test]
fn invalid_files_are_rejected_with_the_cause() {
    let (ca, other) = (ca("ours"), ca("theirs"));
    let dir = tempfile::tempdir().expect("a directory");
    let late = ca.issue(&["member-1.plumeria", "member.plumeria"], true, 2020);
    let mixed = (ca.member(1).0, ca.member(1).1);
    let mut without_line: Vec<String> = mixed.0.lines().map(str::to_owned).collect();
    without_line.remove(2);
    for (pair, expected) in [
        (other.member(1), "is not from a trusted CA (the CA is"),
        (late, "this certificate has expired"),
        (mixed, "is not the private key of"),
        ((VERSION_1.into(), ca.member(1).1), "it.crt: this is a version 1 certificate"),
        ((without_line.join("\n"), ca.member(1).1), "it.crt: line 1: this certificate is damaged; copy the whole"),
        (ca.member(2), "the certificate is for member-2.plumeria, member.plumeria, not for member-1.plumeria"),
        (ca.issue(&["member-1.plumeria"], true, 3000), "not for member.plumeria"),
        // A wildcard needs two labels after it.
        (ca.issue(&["*.plumeria"], true, 3000), "the certificate is for no valid DNS name, not for member-1.plumeria"),
        (("no".into(), ca.member(1).1), "it.crt: no certificate in PEM"),
        ((ca.member(1).0 + &"#".repeat(1 << 20), ca.member(1).1), "it.crt: the file is larger than 1048576 bytes"),
        ((ca.member(1).0, "no".into()), "it.key: no private key in PEM"),
    ] {
        write(dir.path(), &ca, &pair);
        let line = Tls::member(files(dir.path()), 1).expect_err("refused").to_string();
        assert!(line.contains(expected) && !line.contains('\n'), "wanted: {expected}\n{line}");
    }
    write(dir.path(), &ca, &ca.member(1));
    std::fs::remove_file(dir.path().join("ca.crt")).expect("removed");
    let line = Tls::client(files(dir.path())).expect_err("refused").to_string();
    assert!(line.contains("ca.crt: No such file"), "{line}");
    let unfit = TlsFiles { cluster: "two words".into(), ..files(dir.path()) };
    write(dir.path(), &ca, &ca.member(1));
    let line = Tls::member(unfit, 1).expect_err("refused").to_string();
    assert!(line.contains("cannot be used in a certificate"), "{line}");
}

#[test]
fn new_files_replace_the_old_ones_only_if_they_are_valid() {
    run(async {
        let old = ca("old");
        let new = ca("new");
        let (dir, member) = write_and_load(&old, &old.member(1), Some(1));
        let (_old_dir, old_client) = write_and_load(&old, &old.client("indexer-7"), None);
        let (_new_dir, new_client) = write_and_load(&new, &new.client("indexer-7"), None);
        let (endpoint, _outcomes) = server(member.clone()).await;
        let dials =
            async |client: &Tls| dial(Some((client, Expected::AnyMember)), &endpoint, &HELLO, DEADLINE).await.map(drop);
        dials(&old_client).await.expect("the old CA");
        std::fs::write(dir.path().join("it.crt"), "half a certi").expect("written");
        member.refresh();
        dials(&old_client).await.expect("the old files stay in use");
        write(dir.path(), &new, &new.member(2));
        member.refresh();
        dials(&old_client).await.expect("another member's certificate is not used");
        write(dir.path(), &new, &new.member(1));
        member.refresh();
        dials(&new_client).await.expect("the new CA");
        dials(&old_client).await.expect_err("the old CA is not accepted");
    });
}

#[test]
fn a_member_certificate_needs_both_key_usages_and_the_error_names_the_missing_one() {
    let ca = ca("ours");
    let dir = tempfile::tempdir().expect("a directory");
    let names = ["member-1.plumeria", "member.plumeria"];
    for (uses, expected) in [
        (vec![ExtendedKeyUsagePurpose::ServerAuth], "is not valid for client authentication"),
        (vec![ExtendedKeyUsagePurpose::ClientAuth], "is not valid for server authentication"),
    ] {
        let mut params = CertificateParams::new(names.map(str::to_owned)).expect("names");
        params.extended_key_usages = uses;
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &ca.issuer).expect("a certificate").pem();
        write(dir.path(), &ca, &(certificate, key.serialize_pem()));
        let line = Tls::member(files(dir.path()), 1).expect_err("refused").to_string();
        assert!(line.contains(expected), "wanted: {expected}\n{line}");
    }
}

#[test]
fn a_chain_that_does_not_start_with_the_leaf_certificate_is_rejected_with_its_position() {
    let ca = ca("ours");
    let dir = tempfile::tempdir().expect("a directory");
    let (certificate, key) = ca.member(1);
    write(dir.path(), &ca, &(format!("{}{certificate}", ca.pem), key));
    let line = Tls::member(files(dir.path()), 1).expect_err("refused").to_string();
    assert!(line.contains("the private key is number 2 in the file; put it first"), "{line}");
}

#[test]
fn a_chain_is_valid_until_its_earliest_certificate_expiry() {
    let root = ca("root");
    let dir = tempfile::tempdir().expect("a directory");
    let start_of = |year| std::time::SystemTime::from(rcgen::date_time_ymd(year, 1, 1));
    for (own_year, intermediate_year) in [(3000, 3001), (3001, 3000)] {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(intermediate_year, 1, 1);
        let pem = params.signed_by(&key, &root.issuer).expect("a certificate").pem();
        let intermediate = Ca { issuer: Issuer::new(params, key), pem: root.pem.clone() };
        let (own, key) = intermediate.issue(&["nightly"], false, own_year);
        write(dir.path(), &intermediate, &(own + &pem, key));
        let [certificate, key, authority] = ["it.crt", "it.key", "ca.crt"].map(|name| dir.path().join(name));
        let tls = Tls::client(TlsFiles { certificate, key, authority, cluster: "plumeria".into() }).expect("valid");
        assert_eq!(tls.validity(), start_of(2000)..=start_of(3000));
    }
}

#[test]
fn a_uri_in_a_certificate_never_counts_as_a_dns_name() {
    let mut params = rcgen::CertificateParams::new(["host-1".to_owned()]).expect("a name");
    let uris = ["spiffe://example.org/Shop", "member-1.plumeria", "a:b\nc"];
    params.subject_alt_names.extend(uris.map(|uri| rcgen::SanType::URI(uri.try_into().expect("ASCII"))));
    let certificate = params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("signed");
    assert_eq!(super::uris(certificate.der()), ["spiffe://example.org/Shop"]);
    assert_eq!(super::names(certificate.der()), ["host-1"]);
    assert!(!super::is_valid_for(certificate.der(), "member-1.plumeria"));
}
