//! The HTTPS certificate.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime::format_rfc3339_seconds;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, Error, RootCertStore, ServerConfig};

/// How long before a certificate expires we start to warn. For a short-lived certificate, it is a quarter of its
/// lifetime.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
/// The last second of the year 9999, which is the latest date that a certificate can contain.
const CERTIFICATE_DATE_MAX_S: u64 = 253_402_300_799;

/// A certificate with its key.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(crate) config: Arc<ServerConfig>,
    pub(crate) validity: RangeInclusive<SystemTime>,
}

impl Certificate {
    /// Reads a certificate and its key. Fails if the certificate has expired.
    pub(crate) fn read(certificate: &Path, key: &Path, now: SystemTime) -> Result<Self, String> {
        let wrong = |problem: String| format!("the HTTPS certificate {} {problem}", certificate.display());
        let (chain, private_key) = wire::read_identity(certificate, key).map_err(|error| error.to_string())?;
        let validity = validity(&chain[0]).map_err(wrong)?;
        if *validity.end() < now {
            let end = format_rfc3339_seconds(*validity.end());
            return Err(wrong(format!("expired at {end}; renew it")));
        }
        let unusable = format!("cannot be used with the key in {}; check --https-key", key.display());
        let config = ServerConfig::builder_with_provider(Arc::new(wire::crypto_provider()));
        let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
        let config = config.with_no_client_auth().with_single_cert(chain, private_key);
        Ok(Certificate { config: Arc::new(config.map_err(|_| wrong(unusable))?), validity })
    }

    /// Returns a warning for the operator if callers reject the certificate, or soon will.
    pub(crate) fn warning(&self, now: SystemTime) -> Option<String> {
        let start = *self.validity.start();
        let end = *self.validity.end();
        if now < start {
            return Some(format!(
                "the HTTPS certificate is not valid before {}, so clients will reject it until then; check this \
                 host's clock, or use another certificate",
                format_rfc3339_seconds(start)
            ));
        }
        let life = end.duration_since(start).unwrap_or_default();
        let left = end.duration_since(now).unwrap_or_default();
        let verb = if left.is_zero() { "expired" } else { "expires" };
        (left <= EXPIRY_WARNING_PERIOD.min(life / 4))
            .then(|| format!("the HTTPS certificate {verb} at {}; renew it", format_rfc3339_seconds(end)))
    }
}

/// The verifier has no API for reading the validity dates, but it checks them first and includes them in its errors.
fn validity(certificate: &CertificateDer<'static>) -> Result<RangeInclusive<SystemTime>, String> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).map_err(|_| "is not a valid X.509 certificate; check --https-cert")?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(wire::crypto_provider()));
    let verifier = verifier.build().map_err(|error| format!("cannot be checked: {error}"))?;
    let nearest_valid = |seconds| {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let time = match verifier.verify_client_cert(certificate, &[], time) {
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. })) => not_before,
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => not_after,
            _ => time,
        };
        UNIX_EPOCH + Duration::from_secs(time.as_secs())
    };
    Ok(nearest_valid(0)..=nearest_valid(CERTIFICATE_DATE_MAX_S))
}
