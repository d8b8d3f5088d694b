//! How to connect: from options, then from variables, then from files, then from defaults.

use lock_client::input::{Endpoints, or_variable, path, text};
use lock_client::{Tls, TlsFiles};

use crate::options::arguments::Common;
use crate::options::file::{Settings, default_files};

/// Where `lock-server dev` listens.
const DEV_CLUSTER: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
/// Default name of a cluster.
const CLUSTER: &str = "plumeria";

/// Sets `endpoints`, `tls` and `default_outage_grace`. Returns a message that names the
/// variable or the file if a value is wrong.
pub(crate) fn complete(common: &mut Common) -> Result<(), String> {
    let given = common.given_endpoints.iter().flat_map(|list| list.0.clone()).collect::<Vec<_>>();
    let given = Some(Endpoints(given)).filter(|list| !list.0.is_empty());
    let options = &common.tls_options;
    let settings = Settings {
        endpoints: or_variable(given, "LOCK_ENDPOINTS", text::<Endpoints>)?,
        tls_cert: or_variable(options.tls_cert.clone(), "LOCK_TLS_CERT", path)?,
        tls_key: or_variable(options.tls_key.clone(), "LOCK_TLS_KEY", path)?,
        tls_ca: or_variable(options.tls_ca.clone(), "LOCK_TLS_CA", path)?,
        tls_cluster: or_variable(options.tls_cluster.clone(), "LOCK_TLS_CLUSTER", text::<String>)?,
        outage_grace: None,
    };
    let files = or_variable(common.config.clone(), "LOCK_CONFIG", path)?.map_or_else(default_files, |file| vec![file]);
    let settings = settings.or_files(&files)?;
    common.default_outage_grace = settings.outage_grace.unwrap_or_default();
    common.endpoints = settings.endpoints.map_or_else(|| DEV_CLUSTER.parse(), Ok)?.0;
    let in_files: String = files.iter().map(|file| format!(", and {}", file.display())).collect();
    let (certificate, key, authority) = match (settings.tls_cert, settings.tls_key, settings.tls_ca) {
        (None, None, None) => return Ok(()),
        (Some(certificate), Some(key), Some(authority)) => (certificate, key, authority),
        (certificate, key, _) => {
            let missing = match (certificate, key) {
                (None, _) => "--tls-cert or LOCK_TLS_CERT",
                (_, None) => "--tls-key or LOCK_TLS_KEY",
                _ => "--tls-ca or LOCK_TLS_CA",
            };
            let in_files: String =
                files.iter().map(|file| format!(", and {} does not set it", file.display())).collect();
            return Err(format!("TLS needs a certificate, a key and a CA: {missing} is missing{in_files}"));
        }
    };
    let cluster = settings.tls_cluster.unwrap_or_else(|| CLUSTER.to_owned());
    let source = match options.tls_cert.is_some() && options.tls_key.is_some() && options.tls_ca.is_some() {
        true => String::new(),
        false => format!(" (see the variables LOCK_TLS_CERT, LOCK_TLS_KEY and LOCK_TLS_CA{in_files})"),
    };
    let tls = Tls::client(TlsFiles { certificate, key, authority, cluster });
    common.tls = Some(tls.map_err(|error| format!("{error}{source}"))?);
    Ok(())
}
