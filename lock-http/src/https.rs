//! The certificate for HTTPS.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::ServerConfig;

/// The certificate of the service.
#[derive(Debug)]
pub(crate) struct HttpsFiles {
    certificate: PathBuf,
    key: PathBuf,
    /// As last read without an error.
    config: Mutex<Arc<ServerConfig>>,
}

impl HttpsFiles {
    /// Reads a certificate and its key.
    pub(crate) fn new(certificate: PathBuf, key: PathBuf) -> Result<Self, String> {
        let config = Mutex::new(read(&certificate, &key)?);
        Ok(HttpsFiles { certificate, key, config })
    }

    /// Reads the files again, so that a new connection uses a renewed certificate. Damaged files do
    /// not replace working ones.
    pub(crate) fn current(&self) -> Arc<ServerConfig> {
        let mut config = self.config.lock();
        if let Ok(read) = read(&self.certificate, &self.key) {
            *config = read;
        }
        Arc::clone(&config)
    }
}

fn read(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, String> {
    let (chain, private_key) = wire::read_identity(certificate, key).map_err(|error| error.to_string())?;
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let config = config.with_no_client_auth().with_single_cert(chain, private_key);
    config.map(Arc::new).map_err(|error| format!("{}: {error}", certificate.display()))
}
