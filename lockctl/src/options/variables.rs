//! How to connect: from options, then from variables, then from defaults.

use lock_client::input::{Endpoints, or_variable, path, text};
use lock_client::{Tls, TlsFiles};

use crate::options::arguments::Common;

/// Where `lock-server dev` listens.
const DEV_CLUSTER: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
/// Default name of a cluster.
const CLUSTER: &str = "plumeria";

/// Sets `endpoints` and `tls`. Returns a message that names the variable if a value is wrong.
pub(crate) fn complete(common: &mut Common) -> Result<(), String> {
    let given = common.given_endpoints.iter().flat_map(|list| list.0.clone()).collect::<Vec<_>>();
    let given = Some(Endpoints(given)).filter(|list| !list.0.is_empty());
    common.endpoints = match or_variable(given, "LOCK_ENDPOINTS", text::<Endpoints>)? {
        Some(list) => list.0,
        None => DEV_CLUSTER.parse::<Endpoints>()?.0,
    };
    let options = &common.tls_options;
    let files = (
        or_variable(options.tls_cert.clone(), "LOCK_TLS_CERT", path)?,
        or_variable(options.tls_key.clone(), "LOCK_TLS_KEY", path)?,
        or_variable(options.tls_ca.clone(), "LOCK_TLS_CA", path)?,
    );
    let (certificate, key, authority) = match files {
        (None, None, None) => return Ok(()),
        (Some(certificate), Some(key), Some(authority)) => (certificate, key, authority),
        (certificate, key, _) => {
            let missing = match (certificate, key) {
                (None, _) => "--tls-cert or LOCK_TLS_CERT",
                (_, None) => "--tls-key or LOCK_TLS_KEY",
                _ => "--tls-ca or LOCK_TLS_CA",
            };
            return Err(format!("TLS needs a certificate, a key and a CA: {missing} is missing"));
        }
    };
    let cluster = or_variable(options.tls_cluster.clone(), "LOCK_TLS_CLUSTER", text::<String>)?;
    let cluster = cluster.unwrap_or_else(|| CLUSTER.to_owned());
    let are_options = options.tls_cert.is_some() && options.tls_key.is_some() && options.tls_ca.is_some();
    let source = if are_options { "" } else { " (see the variables LOCK_TLS_CERT, LOCK_TLS_KEY and LOCK_TLS_CA)" };
    let tls = Tls::client(TlsFiles { certificate, key, authority, cluster });
    common.tls = Some(tls.map_err(|error| format!("{error}{source}"))?);
    Ok(())
}
