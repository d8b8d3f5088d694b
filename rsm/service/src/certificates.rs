//! Certificates for members and clients, and the CA that issues them.
//!
//! The certificates have the names and key usages that [`wire::Tls`] requires.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
/// Validity of a new CA, in days.
const AUTHORITY_DAYS: u32 = 3650;
/// Certificates are backdated by this much for hosts whose clocks are behind, which is enough for a clock in the wrong
/// time zone.
const CLOCK_SKEW_MAX: Duration = DAY;
/// Name of every CA. Two CAs differ only by their keys.
const AUTHORITY_NAME: &str = "Plumeria CA";

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A member, by its number and the name of its cluster.
    Member(u64, String),
    /// A client, by its DNS name or URI.
    Client(String),
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct CertifiedKey {
    /// The certificate, which is public.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    issued: CertifiedKey,
}

impl Authority {
    /// Creates a new authority with a new key.
    ///
    /// # Errors
    /// Fails if a key cannot be generated.
    pub fn new() -> Result<Authority, rcgen::Error> {
        let params = authority_params();
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?.pem();
        let issued = CertifiedKey { certificate, key: key.serialize_pem() };
        Ok(Authority { issuer: Issuer::new(params, key), issued })
    }

    /// Restores an authority from its [`Authority::issued`].
    ///
    /// # Errors
    /// Fails if the key is not in PEM format.
    pub fn from_issued(issued: CertifiedKey) -> Result<Authority, rcgen::Error> {
        let key = KeyPair::from_pem(&issued.key)?;
        Ok(Authority { issuer: Issuer::new(authority_params(), key), issued })
    }

    /// Returns the authority's own certificate and key.
    pub fn issued(&self) -> &CertifiedKey {
        &self.issued
    }

    /// Issues a certificate that is valid until the given time.
    ///
    /// # Errors
    /// Fails if the name is not valid in a certificate.
    pub fn issue(&self, holder: &Holder, until: SystemTime) -> Result<CertifiedKey, rcgen::Error> {
        let mut params = CertificateParams::new(holder.names())?;
        if let Holder::Client(uri) = holder
            && uri.contains(':')
        {
            params.subject_alt_names = vec![rcgen::SanType::URI(uri.as_str().try_into()?)];
        }
        params.distinguished_name.push(DnType::CommonName, holder.stem());
        set_validity(&mut params, until);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(holder, Holder::Member(..)) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(CertifiedKey { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

impl Holder {
    /// Returns the name of its files, without the extension.
    pub fn stem(&self) -> String {
        match self {
            Holder::Member(member, _) => format!("member-{member}"),
            Holder::Client(name) => name.clone(),
        }
    }

    fn names(&self) -> Vec<String> {
        match self {
            Holder::Member(member, cluster) => {
                vec![wire::member_name(*member, cluster), wire::any_member_name(cluster)]
            }
            Holder::Client(name) => vec![name.clone()],
        }
    }
}

pub(crate) fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, AUTHORITY_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, SystemTime::now() + AUTHORITY_DAYS * DAY);
    params
}

fn set_validity(params: &mut CertificateParams, until: SystemTime) {
    let at = |time: SystemTime| {
        rcgen::date_time_ymd(1970, 1, 1) + time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    };
    params.not_after = at(until);
    params.not_before = at(until.min(SystemTime::now()) - CLOCK_SKEW_MAX);
}
