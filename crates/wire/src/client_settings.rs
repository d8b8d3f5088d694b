//! A client's connection settings, taken from its arguments and environment variables.
//!
//! Each setting comes from the first source that provides it: individual arguments, then individual variables, then the
//! credentials variable. Credentials passed as an argument override all variables. A caller can add further sources
//! afterwards.

use std::path::PathBuf;

use crate::credentials::{self, Credentials};
use crate::input::{self, Endpoints, or_variable};
use crate::tls::{Pem, TlsSource};

/// Where `lock-server dev` listens.
const DEV_CLUSTER: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
/// Default cluster name.
const CLUSTER: &str = "plumeria";

/// The settings collected so far. `None` leaves a setting to the next source.
#[derive(Debug, Default)]
pub struct ClientSettings {
    /// Addresses of the cluster.
    pub endpoints: Option<Endpoints>,
    /// The client's certificate.
    pub certificate: Option<Pem>,
    /// Its private key.
    pub key: Option<Pem>,
    /// Certificates of the trusted authorities.
    pub authority: Option<Pem>,
    /// Name of the cluster in the members' certificates.
    pub cluster: Option<String>,
}

impl ClientSettings {
    /// Fills in missing settings from the credentials line if one is given, and otherwise from the environment.
    ///
    /// # Errors
    /// Fails with a one-line message that identifies the invalid argument or variable.
    pub fn complete(self, line: Option<&str>) -> Result<Self, String> {
        if let Some(line) = line {
            return self.or_credentials_line(line, credentials::ARGUMENT);
        }
        let settings = self.or_single_variables()?;
        let Some(line) = input::variable(credentials::VARIABLE) else { return Ok(settings) };
        settings.or_credentials_line(&line.to_string_lossy(), credentials::VARIABLE)
    }

    /// Like [`ClientSettings::complete`], but without using any credentials line.
    ///
    /// # Errors
    /// Fails with a one-line message that identifies the invalid variable.
    pub fn or_single_variables(self) -> Result<Self, String> {
        let file = |given, name| or_variable(given, name, |value| input::path(value).map(Pem::File));
        Ok(ClientSettings {
            endpoints: or_variable(self.endpoints, "LOCK_ENDPOINTS", input::text)?,
            certificate: file(self.certificate, "LOCK_TLS_CERT")?,
            key: file(self.key, "LOCK_TLS_KEY")?,
            authority: file(self.authority, "LOCK_TLS_CA")?,
            cluster: or_variable(self.cluster, "LOCK_TLS_CLUSTER", input::text)?,
        })
    }

    /// Never pairs the line's key with another certificate, or its certificate with another key.
    fn or_credentials_line(mut self, line: &str, source: &str) -> Result<Self, String> {
        let Credentials { endpoints, cluster, authority, certificate, key } = Credentials::parse_from(line, source)?;
        if self.endpoints.is_none() {
            let parsed = endpoints.parse::<Endpoints>();
            self.endpoints = Some(parsed.map_err(|problem| format!("{source} has invalid endpoints: {problem}"))?);
        }
        if self.certificate.is_none() && self.key.is_none() {
            self.certificate = Some(Pem::Text(certificate));
            self.key = Some(Pem::Text(key));
        }
        self.authority.get_or_insert(Pem::Text(authority));
        self.cluster.get_or_insert(cluster);
        Ok(self)
    }

    /// The endpoints, defaulting to those of `lock-server dev`.
    pub fn endpoints(&self) -> Endpoints {
        self.endpoints.clone().unwrap_or_else(|| DEV_CLUSTER.parse().expect("these are addresses"))
    }

    /// Whichever of the certificate, key and authority are file paths, each with the name of its variable.
    pub fn files(&mut self) -> impl Iterator<Item = (&mut PathBuf, &'static str)> {
        let all = [&mut self.certificate, &mut self.key, &mut self.authority];
        all.into_iter().zip(["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA"]).filter_map(|(pem, name)| match pem {
            Some(Pem::File(path)) => Some((path, name)),
            _ => None,
        })
    }

    /// Returns `None` if the client does not use TLS.
    ///
    /// # Errors
    /// Fails if the certificate, the key or the authority is missing, with the corresponding entry of `names`.
    pub fn tls<T>(self, names: [T; 3]) -> Result<Option<TlsSource>, T> {
        let [no_certificate, no_key, no_authority] = names;
        match (self.certificate, self.key, self.authority) {
            (None, None, None) => Ok(None),
            (Some(certificate), Some(key), Some(authority)) => {
                let cluster = self.cluster.unwrap_or_else(|| CLUSTER.to_owned());
                Ok(Some(TlsSource::new([certificate, key, authority], cluster)))
            }
            (None, ..) => Err(no_certificate),
            (_, None, _) => Err(no_key),
            (.., None) => Err(no_authority),
        }
    }
}
