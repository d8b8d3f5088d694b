//! What a member reports about certificates.

use std::assert_matches;
use std::process::Command;

use lock_server::certificates::Authority;
use test_cluster::wait::until;
use wire::{Expected, Hello, Role, Tls, TlsFiles};

use crate::cluster::metrics::{wait_for, watched};
use crate::cluster::secured::TlsCluster;
use crate::cluster::{Cluster, DEADLINE, directory, run};

#[test]
fn a_member_counts_and_logs_each_client_that_rejects_its_certificate() {
    run(async {
        let (cluster, ports) = watched(1);
        let secured = TlsCluster::start(cluster);
        secured.connect(secured.issue("shop")).await;
        let outdated = TlsCluster::start(Cluster::stopped(0)).issue("shop");
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        for _ in 0..5 {
            let dialled =
                wire::dial(Some((&outdated, Expected::AnyMember)), &secured.cluster.endpoints[0], &hello, DEADLINE)
                    .await;
            assert_matches!(dialled, Err(wire::DialError::Tls(_)));
        }
        wait_for(ports[0], r#"plumeria_connections_refused_total{reason="tls"}"#, |count| count == 5.0).await;
        until("a line in the log", || secured.cluster.read_log(1).contains("rejected our certificate")).await;
    });
}

#[test]
fn a_member_logs_each_change_of_its_trusted_cas() {
    run(async {
        let secured = TlsCluster::start(Cluster::stopped(1));
        secured.connect(secured.issue("shop")).await;
        let [file, new] = ["ca.crt", "ca.new"].map(|name| secured.cluster.dir.path().join(name));
        let own = std::fs::read_to_string(&file).expect("read");
        let both = own.clone() + &Authority::new().expect("a CA").issued().certificate;
        for (bundle, expected) in [(both, "added=1 removed=0"), (own, "added=0 removed=1")] {
            std::fs::write(&new, bundle).expect("written");
            std::fs::rename(&new, &file).expect("replaced");
            until(expected, || secured.cluster.read_log(1).contains(expected)).await;
        }
        assert_eq!(secured.cluster.read_log(1).matches("the trusted CAs have changed").count(), 2);
    });
}

/// Reads a certificate that openssl has signed with these options, using a new CA key of this type.
fn signed_by_openssl(ca_key: &str, options: &str) -> Result<Tls, String> {
    let dir = directory();
    let request = "openssl req -config /dev/null -nodes";
    let script = format!(
        "{request} -x509 -newkey {ca_key} -subj /CN=ca -addext basicConstraints=CA:true -keyout ca.key -out ca.crt
         {request} -newkey ed25519 -subj /CN=shop -keyout it.key -out it.csr
         echo subjectAltName=DNS:shop > names
         openssl x509 -req -in it.csr -CA ca.crt -CAkey ca.key -set_serial 1 -extfile names {options} -out it.crt"
    );
    let made = Command::new("sh").args(["-ec", &script]).current_dir(dir.path()).output().expect("it runs");
    assert!(made.status.success(), "{made:?}");
    let [certificate, key, authority] = ["it.crt", "it.key", "ca.crt"].map(|name| dir.path().join(name));
    Tls::client(TlsFiles { certificate, key, authority, cluster: "plumeria".into() }).map_err(|error| error.to_string())
}

#[test]
fn the_error_for_an_unsupported_signature_names_its_hash_and_padding_and_a_remedy_that_works() {
    if !Command::new("openssl").arg("version").output().is_ok_and(|it| it.stdout.starts_with(b"OpenSSL")) {
        return test_size::skip("it needs OpenSSL");
    }
    let p256 = "ec -pkeyopt ec_paramgen_curve:P-256";
    let rsa = "rsa:2048";
    let pss = |salt: &str| format!("-sha256 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:{salt}");
    for (ca_key, options, expected) in [
        (p256, "-sha224", "ECDSA and SHA-224, which is not supported; have the CA sign it with SHA-256"),
        (p256, "-sha3-256", "ECDSA and SHA-3,"),
        (rsa, "-sha224", "RSA and SHA-224,"),
        (rsa, &pss("max"), "RSA-PSS padding and SHA-256, but its salt is not 32 bytes long"),
        ("rsa-pss", &pss("digest"), "unsupported type of key; use a CA whose key is plain RSA"),
        ("ec -pkeyopt ec_paramgen_curve:secp256k1", "-sha256", "unsupported type of key"),
    ] {
        let line = signed_by_openssl(ca_key, options).expect_err(options);
        assert!(line.contains(expected), "wanted: {expected}\n{line}");
    }
    for (ca_key, options) in [(p256, "-sha256"), (p256, "-sha512"), (rsa, &pss("digest"))] {
        signed_by_openssl(ca_key, options).expect(options);
    }
}
