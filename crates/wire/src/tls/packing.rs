//! Packs a client's TLS files into its credentials, in the one format that all libraries can read.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, alg_id};

use super::files::{content_error, read_bytes};
use super::{TlsError, TlsSource};
use crate::credentials::Credentials;
use crate::pem;

/// Bytes per line of PEM.
const LINE_BYTES: usize = 48;
/// DER tags.
const INTEGER: u8 = 2;
const OCTET_STRING: u8 = 4;
const SEQUENCE: u8 = 0x30;

impl TlsSource {
    /// Reads each file only once, so it can be a pipe. Anything else in a file, such as the CA's key, is left out.
    ///
    /// # Errors
    /// Fails if a client could not use these files.
    pub fn pack(self, endpoints: String) -> Result<Credentials, TlsError> {
        let TlsSource { files, texts: [certificate, key, authority] } = self;
        let certificates = |path, text: Option<String>| {
            let all = pem::certificates(read_bytes(path, text.as_deref())?)
                .map_err(|problem| content_error(path, problem))?;
            Ok::<String, TlsError>(all.iter().map(|(_, certificate)| section("CERTIFICATE", certificate)).collect())
        };
        let certificate = certificates(&files.certificate, certificate)?;
        let authority = certificates(&files.authority, authority)?;
        let key = pem::private_key(read_bytes(&files.key, key.as_deref())?)
            .map_err(|problem| content_error(&files.key, problem))?;
        let key = section("PRIVATE KEY", &pkcs_8(key.secret_der()));
        files.read(&[&certificate, &key, &authority].map(|text| Some(text.clone())), None)?;
        Ok(Credentials { endpoints, cluster: files.cluster, authority, certificate, key })
    }
}

/// Converts a PKCS #1 or SEC 1 key, which Java cannot read. Any other key is returned unchanged.
fn pkcs_8(key: &[u8]) -> Vec<u8> {
    let wrap = |algorithm: AlgorithmIdentifier| {
        der(SEQUENCE, &[der(INTEGER, &[0]), der(SEQUENCE, &algorithm), der(OCTET_STRING, key)].concat())
    };
    let is_valid = |wrapped: &Vec<u8>| any_supported_type(&PrivateKeyDer::Pkcs8(wrapped.as_slice().into())).is_ok();
    let algorithms = [alg_id::RSA_ENCRYPTION, alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ECDSA_P521];
    algorithms.into_iter().map(wrap).find(is_valid).unwrap_or_else(|| key.to_vec())
}

fn der(tag: u8, value: &[u8]) -> Vec<u8> {
    let length: Vec<u8> = value.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    match value.len() {
        short @ ..0x80 => [&[tag, short as u8][..], value].concat(),
        _ => [&[tag, 0x80 | length.len() as u8][..], &length, value].concat(),
    }
}

fn section(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
