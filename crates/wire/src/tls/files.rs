//! Reads the three [`Tls`](super::Tls) files, and checks them the way the peer will.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};
use webpki::EndEntityCert;

use super::{TlsConfigs, TlsError, TlsFiles, any_member_name, member_name};
use crate::handshake::describe_tls_error;
use crate::{pem, secret};

/// Maximum file size. Certificates only need a few KiB.
const FILE_MAX_BYTES: u64 = 1 << 20;

/// The crypto provider for all TLS connections.
///
/// We avoid ring because a failover needs a handshake with every client, and ring takes five times as long for one with
/// P-384 keys. It also lacks post-quantum key exchange.
pub fn crypto_provider() -> CryptoProvider {
    aws_lc_rs::default_provider()
}

pub(super) fn content_error(path: &Path, problem: String) -> TlsError {
    TlsError::Content { path: path.to_owned(), problem }
}

impl TlsFiles {
    /// A part that has an entry in `texts` is taken from there instead of its file.
    pub(super) fn read(&self, texts: &[Option<String>; 3], member: Option<u64>) -> Result<TlsConfigs, TlsError> {
        let [certificate, key, authority] = texts.each_ref().map(Option::as_deref);
        let wrong_authority = |problem: String| content_error(&self.authority, problem);
        let (chain, key) = identity((&self.certificate, certificate), (&self.key, key))?;
        let mut roots = RootCertStore::empty();
        let authorities = pem::certificates(read_bytes(&self.authority, authority)?).map_err(wrong_authority)?;
        for (line, root) in &authorities {
            let added = roots.add(root.clone());
            added.map_err(|error| {
                wrong_authority(format!("line {line}: {}", describe_tls_error(&error, "this certificate")))
            })?;
        }
        let authorities_fingerprint = fingerprint(&roots);
        let roots = Arc::new(roots);
        let provider = Arc::new(crypto_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let verifier = verifier.build().map_err(|error| wrong_authority(error.to_string()))?;
        self.check_client_use(&chain, &*verifier)?;
        if let Some(member) = member {
            self.check_names(&chain[0], member)?;
            self.check_server_use(&chain, &roots)?;
        }
        let own = validity(&chain, &*verifier);
        let issuers = authorities.iter().filter_map(|(_, root)| issuer_expiry(root, &chain).ok());
        let authority_end = issuers.max().filter(|end| end < own.end());
        let validity = *own.start()..=authority_end.unwrap_or(*own.end());

        let unfit = |error: Error| content_error(&self.key, error.to_string());
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13]);
        let server = server.map_err(unfit)?.with_client_cert_verifier(verifier);
        let mut server = server.with_single_cert(chain.clone(), key.clone_key()).map_err(unfit)?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let client = client.map_err(unfit)?.with_root_certificates(roots);
        let mut client = client.with_client_auth_cert(chain, key).map_err(unfit)?;
        client.resumption = Resumption::disabled();
        Ok(TlsConfigs {
            server: Arc::new(server),
            client: Arc::new(client),
            validity,
            end_without_authority: *own.end(),
            authorities: authorities.into_iter().map(|(_, root)| root).collect(),
            authorities_fingerprint,
        })
    }

    fn check_client_use(
        &self,
        chain: &[CertificateDer<'static>],
        verifier: &dyn ClientCertVerifier,
    ) -> Result<(), TlsError> {
        let verified = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
        verified.map(drop).map_err(|error| self.rejection_error(&error))
    }

    fn check_server_use(&self, chain: &[CertificateDer<'static>], roots: &Arc<RootCertStore>) -> Result<(), TlsError> {
        let provider = Arc::new(crypto_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), provider).build();
        let verifier = verifier.map_err(|error| content_error(&self.authority, error.to_string()))?;
        let name = ServerName::try_from(any_member_name(&self.cluster));
        let name = name.map_err(|_| TlsError::Cluster(secret::redacted(&self.cluster).into()))?;
        let verified = verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now());
        verified.map(drop).map_err(|error| self.rejection_error(&error))
    }

    fn rejection_error(&self, error: &Error) -> TlsError {
        let problem =
            format!("{} (the CA is {})", describe_tls_error(error, "this certificate"), self.authority.display());
        content_error(&self.certificate, problem)
    }

    fn check_names(&self, certificate: &CertificateDer<'_>, member: u64) -> Result<(), TlsError> {
        for needed in [member_name(member, &self.cluster), any_member_name(&self.cluster)] {
            if ServerName::try_from(needed.as_str()).is_err() {
                return Err(TlsError::Cluster(secret::redacted(&self.cluster).into()));
            }
            if !is_valid_for(certificate, &needed) {
                let names = format_names(&names(certificate));
                let problem = format!(
                    "the certificate is for {names}, not for {needed}; issue one that contains both of this member's \
                     names"
                );
                return Err(content_error(&self.certificate, problem));
            }
        }
        Ok(())
    }
}

/// Checks that a new certificate is valid, and was issued by one of the authorities that is itself valid. Both
/// arguments are PEM.
///
/// # Errors
/// Fails with a human-readable description of what is wrong with the authority.
pub fn check_issued(certificate: &str, authorities: &str) -> Result<(), String> {
    let chain: Vec<_> =
        pem::certificates(certificate.into())?.into_iter().map(|(_, certificate)| certificate).collect();
    let authorities = pem::certificates(authorities.into())?;
    match authorities.iter().filter_map(|(_, root)| issuer_expiry(root, &chain).ok()).max() {
        None => Err("its key does not belong to its certificate, or it was created by another tool".into()),
        Some(end) if end < SystemTime::now() => Err("its certificate has expired".into()),
        Some(_) => Ok(()),
    }
}

/// Returns when a root expires, if the chain leads to that root. webpki ignores a root's dates, but Go's TLS does not.
fn issuer_expiry(root: &CertificateDer<'static>, chain: &[CertificateDer<'static>]) -> Result<SystemTime, Error> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone())?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(crypto_provider()));
    let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
    verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now())?;
    Ok(*validity(std::slice::from_ref(root), &*verifier).end())
}

/// The first bytes of a SHA-256 hash.
fn fingerprint(roots: &RootCertStore) -> u32 {
    let sorted: BTreeSet<[&[u8]; 2]> =
        roots.roots.iter().map(|root| [&*root.subject, &*root.subject_public_key_info]).collect();
    let suite = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("it is a suite of TLS 1.3");
    let mut hash = suite.common.hash_provider.start();
    for part in sorted.into_iter().flatten() {
        hash.update(part);
    }
    hash.finish().as_ref().first_chunk().copied().map_or(0, u32::from_be_bytes)
}

/// Reads a certificate with its intermediate certificates, and its private key, from PEM files.
///
/// # Errors
/// Fails if a file is unreadable or damaged, or the key does not match the first certificate.
pub fn read_identity(
    certificate: &Path,
    key: &Path,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    identity((certificate, None), (key, None))
}

fn identity(
    (certificate, certificate_text): (&Path, Option<&str>),
    (key, key_text): (&Path, Option<&str>),
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = pem::certificates(read_bytes(certificate, certificate_text)?)
        .map_err(|error| content_error(certificate, error))?;
    // A verifier only parses the certificates that it needs, and another verifier may need more of them.
    if let Some((line, _)) = chain.iter().find(|(_, certificate)| is_damaged(certificate)) {
        return Err(content_error(
            certificate,
            format!("line {line}: this certificate is damaged; copy the whole file"),
        ));
    }
    let chain: Vec<_> = chain.into_iter().map(|(_, certificate)| certificate).collect();
    let private_key = pem::private_key(read_bytes(key, key_text)?).map_err(|error| content_error(key, error))?;
    check_key((certificate, &chain), (key, &private_key))?;
    Ok((chain, private_key))
}

fn is_damaged(certificate: &CertificateDer<'_>) -> bool {
    matches!(EndEntityCert::try_from(certificate), Err(webpki::Error::BadDer | webpki::Error::TrailingData(_)))
}

/// Checks that the key matches the first certificate.
fn check_key(
    (chain_path, chain): (&Path, &[CertificateDer<'static>]),
    (key_path, key): (&Path, &PrivateKeyDer<'_>),
) -> Result<(), TlsError> {
    let key = aws_lc_rs::sign::any_supported_type(key).map_err(|_| {
        let supported = "RSA with at least 2048 bits, ECDSA with P-256 or P-384, or Ed25519";
        content_error(key_path, format!("this type of private key is not supported; use {supported}"))
    })?;
    EndEntityCert::try_from(&chain[0]).map_err(|error| {
        let problem = match error {
            // `openssl x509 -req` produces such a certificate when it is not given an extensions file.
            webpki::Error::UnsupportedCertVersion => {
                "this is a version 1 certificate, which cannot contain DNS names; issue one with subjectAltName".into()
            }
            error => format!("this certificate cannot be used: {error}"),
        };
        content_error(chain_path, problem)
    })?;
    let fits = |certificate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![certificate.clone()], Arc::clone(&key)).keys_match().is_ok()
    };
    match chain.iter().position(fits) {
        Some(0) => Ok(()),
        Some(index) => {
            let position = index + 1;
            let problem =
                format!("the certificate that matches the private key is number {position} in the file; put it first");
            Err(content_error(chain_path, problem))
        }
        None => {
            let certificate = chain_path.display();
            let problem = format!(
                "this is not the private key of {certificate}, or that certificate has explicit curve parameters or a \
                 compressed point; use the key that was created with the certificate, in OpenSSL's default encoding"
            );
            Err(content_error(key_path, problem))
        }
    }
}

/// Returns the period in which the verifier accepts the chain. The verifier has no accessor for the dates, but its
/// errors contain them: each rejection reveals the limit of one more certificate.
fn validity(chain: &[CertificateDer<'static>], verifier: &dyn ClientCertVerifier) -> RangeInclusive<SystemTime> {
    /// The last second of the year 9999, which is the last date that a certificate can have.
    const CERTIFICATE_DATE_MAX_S: u64 = 253_402_300_799;
    let nearest_valid = |seconds| {
        let step = |time, _| match verifier.verify_client_cert(&chain[0], &chain[1..], time) {
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. })) => not_before,
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => not_after,
            _ => time,
        };
        let time = chain.iter().fold(UnixTime::since_unix_epoch(Duration::from_secs(seconds)), step);
        SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs())
    };
    nearest_valid(0)..=nearest_valid(CERTIFICATE_DATE_MAX_S)
}

/// Returns whether the certificate is valid for the name.
pub(crate) fn is_valid_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let (Ok(certificate), Ok(name)) = (EndEntityCert::try_from(certificate), ServerName::try_from(name)) else {
        return false;
    };
    certificate.verify_is_valid_for_subject_name(&name).is_ok()
}

/// Returns the DNS names in the certificate.
pub(crate) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    match EndEntityCert::try_from(certificate) {
        Ok(certificate) => certificate.valid_dns_names().map(str::to_owned).collect(),
        Err(_) => Vec::new(),
    }
}

/// Returns the URIs in the certificate. webpki accepts any text as a URI, even if it looks like a DNS name or contains
/// a line break.
pub(crate) fn uris(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return Vec::new() };
    let is_uri = |text: &&str| text.contains(':') && text.bytes().all(|byte| byte.is_ascii_graphic());
    certificate.valid_uri_names().filter(is_uri).map(str::to_owned).collect()
}

/// Formats the names for display.
pub(crate) fn format_names(names: &[String]) -> String {
    if names.is_empty() { "no valid DNS name".into() } else { names.join(", ") }
}

pub(super) fn read_bytes(path: &Path, text: Option<&str>) -> Result<Vec<u8>, TlsError> {
    if let Some(text) = text {
        return Ok(text.into());
    }
    secret::check_file(path).map_err(|problem| content_error(secret::HIDDEN.as_ref(), problem.into()))?;
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes));
    read.map_err(|error| TlsError::File { path: path.to_owned(), error })?;
    if bytes.len() as u64 > FILE_MAX_BYTES {
        return Err(content_error(path, format!("the file is larger than {FILE_MAX_BYTES} bytes; check the path")));
    }
    Ok(bytes)
}
