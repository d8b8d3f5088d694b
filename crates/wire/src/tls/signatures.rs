//! Explains why a certificate's signature is not supported.
//!
//! rustls only reports the DER contents of the signature's `AlgorithmIdentifier`, which begin with the algorithm's
//! object identifier (OID). For RSA-PSS, the OID of the hash follows in the parameters.

/// The OIDs below 1.2.840.10045.4 (RFC 5758), 1.2.840.113549.1.1 (RFC 8017) and NIST's 2.16.840.1.101.3.4.
const ECDSA: &[u8] = b"\x2a\x86\x48\xce\x3d\x04";
const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";
const NIST: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04";

const SIGN_AGAIN_HINT: &str = "have the CA sign it with SHA-256";
const CA_KEY_HINT: &str = "use a CA whose key is plain RSA (not RSA-PSS), ECDSA P-256 or P-384, or Ed25519";

/// Describes the problem and its fix when no supported algorithm has this identifier. The text follows the words "this
/// certificate".
pub(crate) fn unsupported_algorithm(identifier: &[u8]) -> String {
    let name = match (oid_suffix(identifier, ECDSA), oid_suffix(identifier, RSA), oid_suffix(identifier, NIST)) {
        (Some([1, ..]), ..) => "ECDSA and SHA-1",
        (Some([3, 1, ..]), ..) => "ECDSA and SHA-224",
        (_, Some([4, ..]), _) => "RSA and MD5",
        (_, Some([5, ..]), _) => "RSA and SHA-1",
        (_, Some([14, ..]), _) => "RSA and SHA-224",
        (_, Some([10, ..]), hash) => return unsupported_pss(hash),
        (.., Some([3, 9..=12, ..])) => "ECDSA and SHA-3",
        (.., Some([3, 13..=16, ..])) => "RSA and SHA-3",
        _ => return format!("is signed with an unsupported algorithm; {CA_KEY_HINT}, and sign with SHA-256"),
    };
    format!("is signed with {name}, which is not supported; {SIGN_AGAIN_HINT}")
}

/// Like [`unsupported_algorithm`], for an algorithm that is supported, but not with the CA's key.
pub(crate) fn unsupported_key() -> String {
    format!("is signed with an unsupported type of key; {CA_KEY_HINT}")
}

fn unsupported_pss(hash: Option<&[u8]>) -> String {
    let problem = match hash {
        Some([2, 1, ..]) => "SHA-256, but its salt is not 32 bytes long or its mask uses another hash",
        Some([2, 2, ..]) => "SHA-384, but its salt is not 48 bytes long or its mask uses another hash",
        Some([2, 3, ..]) => "SHA-512, but its salt is not 64 bytes long or its mask uses another hash",
        // SHA-1 is the default, which DER leaves out.
        None => "SHA-1, which is not supported",
        Some(_) => "an unsupported hash",
    };
    format!(
        "is signed with RSA-PSS padding and {problem}; {SIGN_AGAIN_HINT} and either PKCS #1 v1.5 padding or openssl's \
         -sigopt rsa_pss_saltlen:digest"
    )
}

/// Returns the bytes after the first OID that begins with `parent`.
fn oid_suffix<'a>(identifier: &'a [u8], parent: &[u8]) -> Option<&'a [u8]> {
    let start = identifier.windows(parent.len()).position(|bytes| bytes == parent)?;
    Some(&identifier[start + parent.len()..])
}
