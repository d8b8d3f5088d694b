//! Client settings, taken from arguments, then from `lockctl`'s environment variables, then from defaults.

use std::path::PathBuf;
use std::time::Duration;

use lock_client::{
    Builder, CacheMode, ClusterIdentity, LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, LockClient, LockName, Wait, out_of_range,
};
use wire::secret::check_file;
use wire::{ClientSettings, Pem, TlsSource};

use super::Error;

/// The credentials that test helpers use to override all environment variables. Their clusters do not use TLS.
pub(crate) const TEST_CLUSTER_CREDENTIALS: &str = "test-cluster";

/// The arguments passed by the application. Times are in seconds.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The members' addresses, separated by commas. Default: `LOCK_ENDPOINTS`.
    pub endpoints: Option<String>,
    /// The holder name that operators see, of at most 255 bytes.
    pub name: String,
    /// See [`Builder::lease`].
    pub lease_s: Option<f64>,
    /// See [`Builder::lock_delay`].
    pub lock_delay_s: Option<f64>,
    /// See [`Builder::connect_timeout`].
    pub connect_timeout_s: Option<f64>,
    /// The client's certificate. Default: `LOCK_TLS_CERT`.
    pub tls_cert: Option<PathBuf>,
    /// The client's private key. Default: `LOCK_TLS_KEY`.
    pub tls_key: Option<PathBuf>,
    /// The CA that signed the members' certificates. Default: `LOCK_TLS_CA`.
    pub tls_ca: Option<PathBuf>,
    /// Cluster name in the members' certificates. Default: `LOCK_TLS_CLUSTER`.
    pub tls_cluster: Option<String>,
    /// Whether the application has a revoke hook.
    pub has_revoke_hook: bool,
    /// Whether the client caches locks after they are released. Default: only hot locks, or all locks if it has a hook.
    pub cache: Option<bool>,
}

/// Validated settings, from which any number of sessions can be opened.
#[derive(Clone, Debug)]
pub struct Settings {
    builder: Builder,
    /// Each session rereads the files, because a [`lock_client::Tls`] contains a mutex (B1).
    tls: Option<TlsSource>,
    has_revoke_hook: bool,
    /// Whether the application set the connect timeout, which then limits every search for a primary.
    pub(super) has_connect_timeout: bool,
    /// The caching mode for requests that do not choose one.
    pub(super) cache: CacheMode,
    pub(super) has_listener: bool,
}

impl Settings {
    /// Fills in missing options from environment variables, and validates them and the TLS files.
    ///
    /// # Errors
    /// Fails if an argument, variable or file is invalid. The error says which one.
    pub fn new(options: &Options) -> Result<Self, Error> {
        Settings::with_credentials(options, None)
    }

    /// Like [`Settings::new`], but a credentials line replaces the environment variables.
    #[doc(hidden)]
    pub fn with_credentials(options: &Options, credentials: Option<&str>) -> Result<Self, Error> {
        check_length("the client name", &options.name)?;
        let (endpoints, tls) = endpoints_and_tls(options, credentials).map_err(Error::invalid)?;
        // All sessions share the identity, including those of a forked child (C4).
        let cluster = ClusterIdentity::default();
        let mut builder = LockClient::builder(endpoints).name(&options.name).cluster(&cluster);
        if let Some(lease_s) = options.lease_s {
            builder = builder.lease(duration_between("lease", lease_s, LEASE_MIN, LEASE_MAX)?);
        }
        if let Some(delay_s) = options.lock_delay_s {
            builder = builder.lock_delay(duration_between("lock_delay", delay_s, Duration::ZERO, LOCK_DELAY_MAX)?);
        }
        if let Some(timeout_s) = options.connect_timeout_s {
            builder = builder.connect_timeout(duration("connect_timeout", timeout_s)?);
        }
        let cache = match (options.cache, options.has_revoke_hook) {
            (Some(false), _) => CacheMode::Never,
            (Some(true), _) | (None, true) => CacheMode::Explicit,
            (None, false) => CacheMode::Hot,
        };
        let has_revoke_hook = options.has_revoke_hook;
        let has_connect_timeout = options.connect_timeout_s.is_some();
        let settings = Settings { builder, tls, has_revoke_hook, has_connect_timeout, cache, has_listener: false };
        settings.builder().map(|_| settings)
    }

    /// Sets whether the client collects events for an application listener.
    #[doc(hidden)]
    #[must_use]
    pub fn with_listener(self, has_listener: bool) -> Self {
        Settings { has_listener, ..self }
    }

    /// See [`Options::has_revoke_hook`].
    pub fn has_revoke_hook(&self) -> bool {
        self.has_revoke_hook
    }

    pub(crate) fn builder(&self) -> Result<Builder, Error> {
        let builder = self.builder.clone();
        let Some(files) = self.tls.clone() else { return Ok(builder) };
        Ok(builder.tls(files.read().map_err(Error::invalid)?))
    }
}

/// Converts a time in seconds to a duration. `what` is its name in the error message.
///
/// # Errors
/// Fails if the time is negative or not a number.
pub fn duration(what: &str, seconds: f64) -> Result<Duration, Error> {
    if seconds.is_nan() || seconds < 0.0 {
        return Err(Error::invalid(format!("{what} must be 0 or more seconds, not {seconds}")));
    }
    Ok(Duration::from_secs_f64(seconds.min(Wait::TIMEOUT_MAX.as_secs_f64())))
}

/// Like [`duration`], for a time with limits.
///
/// # Errors
/// Fails if the time is not between `min` and `max`.
pub fn duration_between(what: &str, seconds: f64, min: Duration, max: Duration) -> Result<Duration, Error> {
    let value = duration(what, seconds)?;
    if !(min..=max).contains(&value) {
        // `value` may have been clamped to `Wait::TIMEOUT_MAX`. The message omits a value that equals `max`.
        let given = Duration::try_from_secs_f64(seconds).unwrap_or(max);
        return Err(Error::invalid(out_of_range(what, given, min, max)));
    }
    Ok(value)
}

/// Rejects a client name or prefix that exceeds the maximum length of a lock name. `what` is its name in the error
/// message.
pub(super) fn check_length(what: &str, text: &str) -> Result<(), Error> {
    let bytes = text.len();
    let max = LockName::MAX_BYTES;
    if bytes > max {
        return Err(Error::invalid(format!("{what} must be at most {max} bytes long, not {bytes}")));
    }
    Ok(())
}

/// Returns the members' addresses, and the TLS settings if there are any. Whatever the options leave out comes from the
/// credentials line, or else from environment variables. The error is a message for the user.
fn endpoints_and_tls(options: &Options, credentials: Option<&str>) -> Result<(Vec<String>, Option<TlsSource>), String> {
    let parse = |list: &str| list.parse().map_err(|problem| format!("invalid endpoints: {problem}"));
    let given = ClientSettings {
        endpoints: options.endpoints.as_deref().map(parse).transpose()?,
        certificate: options.tls_cert.clone().map(Pem::File),
        key: options.tls_key.clone().map(Pem::File),
        authority: options.tls_ca.clone().map(Pem::File),
        cluster: options.tls_cluster.clone(),
    };

    // The environment variables may describe a real cluster, so a test cluster's client ignores them.
    let mut settings =
        if credentials == Some(TEST_CLUSTER_CREDENTIALS) { given } else { given.complete(credentials)? };
    for (file, variable) in settings.files() {
        check_file(file)
            .map_err(|problem| format!("invalid TLS file ({variable} or the equivalent option): {problem}"))?;
        // The application can change its working directory before it opens a session.
        *file = std::path::absolute(&file).map_err(|error| format!("'{}': {error}", file.display()))?;
    }

    let endpoints = settings.endpoints().0.iter().map(ToString::to_string).collect();
    let tls = settings.tls(["the certificate (LOCK_TLS_CERT)", "the key (LOCK_TLS_KEY)", "the CA (LOCK_TLS_CA)"]);
    let tls = tls.map_err(|missing| format!("TLS needs a certificate, a key and a CA, but {missing} is missing"))?;
    Ok((endpoints, tls))
}
