//! Connection settings, taken from options, environment variables, files and defaults, in that order of precedence.

use std::path::PathBuf;

use lock_client::TlsError;
use wire::credentials::Credentials;
use wire::input::{self, Endpoints, or_variable, path};
use wire::secret::check_file;
use wire::{ClientSettings, Pem, TlsSource};

use crate::options::arguments::Common;
use crate::options::file::{Settings, default_files};

/// Maximum size of a credentials file. Credentials are about 2 KiB.
const CREDENTIALS_MAX_BYTES: u64 = 1 << 20;

/// Sets `endpoints`, `tls` and `default_outage_grace`. If a value is invalid, returns a message that names the variable
/// or file.
pub(crate) fn complete(common: &mut Common) -> Result<(), String> {
    common.tls = complete_with(common, |tls, _| tls.read())?;
    Ok(())
}

/// Like [`complete`], but passes the TLS files to `read`, along with the endpoints unless they are the defaults.
/// Returns `None` without TLS.
pub(crate) fn complete_with<T>(
    common: &mut Common,
    read: impl FnOnce(TlsSource, Option<Endpoints>) -> Result<T, TlsError>,
) -> Result<Option<T>, String> {
    let config_files = match or_variable(common.config.clone(), "LOCK_CONFIG", path)? {
        Some(file) => vec![file],
        None => default_files(),
    };
    let from_files = Settings::default().or_files(&config_files)?;
    let preferred = options_and_variables(common, &from_files)?;
    let mut settings = ClientSettings {
        endpoints: preferred.endpoints.or(from_files.endpoints),
        certificate: preferred.certificate.or(from_files.tls_cert.map(Pem::File)),
        key: preferred.key.or(from_files.tls_key.map(Pem::File)),
        authority: preferred.authority.or(from_files.tls_ca.map(Pem::File)),
        cluster: preferred.cluster.or(from_files.tls_cluster),
    };
    common.default_outage_grace = from_files.outage_grace.unwrap_or_default();
    common.endpoints = settings.endpoints().0;
    common.has_default_endpoints = settings.endpoints.is_none();

    let uses_tls_files = settings.files().next().is_some();
    let hint = if uses_tls_files { hint_at_sources(common, &config_files) } else { String::new() };
    let endpoints = settings.endpoints.take();
    match settings.tls(["--tls-cert or LOCK_TLS_CERT", "--tls-key or LOCK_TLS_KEY", "--tls-ca or LOCK_TLS_CA"]) {
        Ok(None) => Ok(None),
        Ok(Some(tls)) => read(tls, endpoints).map(Some).map_err(|error| format!("{error}{hint}")),
        Err(missing) => {
            let in_files: String =
                config_files.iter().map(|file| format!(" (it is not set in {} either)", file.display())).collect();
            Err(format!("TLS needs a certificate, a key and a CA, but {missing} is missing{in_files}"))
        }
    }
}

/// Returns the command-line settings, filled in from `--credentials` or else from the environment.
fn options_and_variables(common: &Common, from_files: &Settings) -> Result<ClientSettings, String> {
    let endpoints: Vec<_> = common.given_endpoints.iter().flat_map(|list| list.0.clone()).collect();
    let options = common.tls_options.clone();
    let given = ClientSettings {
        endpoints: if endpoints.is_empty() { None } else { Some(Endpoints(endpoints)) },
        certificate: options.tls_cert.map(Pem::File),
        key: options.tls_key.map(Pem::File),
        authority: options.tls_ca.map(Pem::File),
        cluster: options.tls_cluster,
    };
    if let Some(credentials) = options.credentials {
        return given.complete(Some(&read_credentials(&credentials)?));
    }

    // If `--config` specifies a cluster, ignore `LOCK_CREDENTIALS`, because it could point to a different one.
    if common.config.is_some() && from_files.endpoints.is_some() {
        return given.or_single_variables();
    }
    given.complete(None)
}

/// Explains a permission error to a user who may expect the certificate from a configuration file to apply.
pub(crate) fn credentials_hint(common: &Common) -> Option<&'static str> {
    let has_own_certificate = common.tls_options.tls_cert.is_some() || input::variable("LOCK_TLS_CERT").is_some();
    let has_other_source = has_own_certificate || common.tls_options.credentials.is_some() || common.config.is_some();
    if has_other_source || input::variable("LOCK_CREDENTIALS").is_none() {
        return None;
    }
    Some("the certificate is from LOCK_CREDENTIALS, which takes precedence over any lockctl.toml")
}

/// Returns a suffix for an error about a TLS file, which says where its path may have been set. It is empty if the user
/// gave all three paths on the command line.
fn hint_at_sources(common: &Common, config_files: &[PathBuf]) -> String {
    let options = &common.tls_options;
    let are_all_typed = options.tls_cert.is_some() && options.tls_key.is_some() && options.tls_ca.is_some();
    if are_all_typed {
        return String::new();
    }
    let in_files: String = config_files.iter().map(|file| format!(", and {}", file.display())).collect();
    format!(" (check the variables LOCK_TLS_CERT, LOCK_TLS_KEY and LOCK_TLS_CA{in_files})")
}

/// Rejects a `--credentials` value that is not a path, even for commands that would not read it. The error never
/// repeats the value.
pub(crate) fn check_credentials_flag(common: &Common) -> Result<(), &'static str> {
    let Some(value) = &common.tls_options.credentials else { return Ok(()) };
    if Credentials::is_line(value) {
        return Err("--credentials must be a path, because other users could see a private key on the command line; \
             pass the path of the file, or put its contents in LOCK_CREDENTIALS");
    }
    Ok(())
}

fn read_credentials(file: &str) -> Result<String, String> {
    check_file(file.as_ref()).map_err(|problem| format!("--credentials: {problem}"))?;
    input::read_text(file.as_ref(), CREDENTIALS_MAX_BYTES).map_err(|problem| format!("{file}: {problem}"))
}
