//! How a client reaches its cluster, from its arguments and the variables.
//!
//! Each setting comes from the first source that has it: single arguments, then single variables, then the credentials
//! in their variable. Credentials among the arguments replace all variables. A caller can then add further sources.

use std::path::PathBuf;

use crate::credentials::{self, Credentials};
use crate::input::{self, Endpoints, or_variable};
use crate::tls::{Pem, TlsSource};

/// Where `lock-server dev` listens.
const DEV_CLUSTER: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
/// Default name of a cluster.
const CLUSTER: &str = "plumeria";

/// The settings so far. `None` leaves a setting to the next source.
#[derive(Debug, Default)]
pub struct ClientSettings {
    /// Addresses of the cluster.
    pub endpoints: Option<Endpoints>,
    /// Certificate of the client.
    pub certificate: Option<Pem>,
    /// Its private key.
    pub key: Option<Pem>,
    /// Certificates of the accepted authorities.
    pub authority: Option<Pem>,
    /// Name of the cluster in the members' certificates.
    pub cluster: Option<String>,
}

impl ClientSettings {
    /// Completes the arguments with the line among them, or else with the variables.
    ///
    /// # Errors
    /// One line names the wrong argument or variable.
    pub fn complete(self, line: Option<&str>) -> Result<Self, String> {
        if let Some(line) = line {
            return self.or_line(line, credentials::ARGUMENT);
        }
        let settings = self.or_single_variables()?;
        let Some(line) = input::variable(credentials::VARIABLE) else { return Ok(settings) };
        settings.or_line(&line.to_string_lossy(), credentials::VARIABLE)
    }

    /// Like [`ClientSettings::complete`], without any line.
    ///
    /// # Errors
    /// One line names the wrong variable.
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

    /// The line's key never goes with another certificate, nor its certificate with another key.
    fn or_line(mut self, line: &str, source: &str) -> Result<Self, String> {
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

    /// The endpoints, or else those of `lock-server dev`.
    pub fn endpoints(&self) -> Endpoints {
        self.endpoints.clone().unwrap_or_else(|| DEV_CLUSTER.parse().expect("these are addresses"))
    }

    /// The paths among the certificate, the key and the authority, with the names of their variables.
    pub fn files(&mut self) -> impl Iterator<Item = (&mut PathBuf, &'static str)> {
        let all = [&mut self.certificate, &mut self.key, &mut self.authority];
        all.into_iter().zip(["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA"]).filter_map(|(pem, name)| match pem {
            Some(Pem::File(path)) => Some((path, name)),
            _ => None,
        })
    }

    /// Returns `None` if the client uses no TLS.
    ///
    /// # Errors
    /// A part is missing. The error is the one of `names` for the certificate, the key or the authority.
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
