//! Startup and shutdown of the service.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use daemon::http::{self, Limits, TlsSource};
use lock_client::Endpoint;
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use wire::Listener;

use crate::Backend;
use crate::cluster::Cluster;
use crate::events::OBSERVERS_MAX;
use crate::feed::Feed;
use crate::handlers::Api;
use crate::history::HistoryReader;
use crate::probes::Probes;
use crate::protection::{Protection, is_this_host};
use crate::scope::Scope;
use crate::secrets::Secrets;
use crate::service::{Service, TICK};
use crate::sessions::{SESSIONS_MAX, Sessions};
use crate::survey::Survey;

/// File descriptors that callers cannot use up, because probes and the connections to the cluster need them.
const RESERVED_FILES: u64 = 100;
/// Interval at which the service checks its token and certificate for problems.
const SECRETS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping service keeps responding after the last release, so that its callers can end their sessions.
const LINGER: Duration = Duration::from_millis(500);
/// Timeout for the cluster to confirm that the sessions have ended. After that, they are left to expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of the request line and headers. Enough for 64 lock names.
pub(crate) const HEAD_MAX_BYTES: usize = 128 << 10;
const LIMITS: Limits = Limits {
    // A session can wait on one connection and renew on another.
    connections_max: 2 * SESSIONS_MAX,
    // Longer than the time for which HTTP client libraries reuse an idle connection.
    head_timeout: Duration::from_secs(75),
    head_max_bytes: HEAD_MAX_BYTES,
    write_stall_timeout: Duration::from_secs(30),
    lifetime: None,
    // A caller that has closed its connection stops waiting for locks.
    half_close: false,
};
const PROBE_LIMITS: Limits = Limits {
    connections_max: 16,
    head_timeout: Duration::from_secs(10),
    head_max_bytes: 16 << 10,
    half_close: true,
    ..LIMITS
};

/// Where the service listens, and how it is protected.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Address to listen on. If other hosts can reach it, `token_file` and `https` are required.
    pub listen: Endpoint,
    /// The token file, which is created if it does not exist.
    pub token_file: Option<PathBuf>,
    /// PEM files with the certificate and the private key for HTTPS.
    pub https: Option<(PathBuf, PathBuf)>,
    /// Whether every request needs the token, even on an address that only this host can reach.
    pub require_token: bool,
    /// Whether every process on this host may use the certificate in `cluster_tls` without the token.
    pub trust_local: bool,
    /// A second address that serves only health, readiness and metrics, without HTTPS or a token.
    pub metrics_listen: Option<Endpoint>,
    /// How long a stopping service waits for its callers to finish.
    pub stop_timeout: Duration,
    /// The certificate that the backend connects with. If set, TCP callers need the token. The service warns if its
    /// files become invalid.
    pub cluster_tls: Option<lock_client::Tls>,
}

/// Why the service failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings, or the files that they refer to, are invalid. The message gives the cause.
    #[error("{0}")]
    Settings(String),
    /// The address could not be bound.
    #[error("cannot listen on {0}: {1}; choose another address")]
    Listen(Endpoint, io::Error),
}

/// A service that has bound its address.
#[derive(Debug)]
pub struct Server {
    address: Endpoint,
    listener: Listener,
    probe_listener: Option<Listener>,
    secrets: Arc<Secrets>,
    protection: Protection,
    settings: Settings,
}

impl Server {
    /// Reads the files and binds the addresses. Also sets the umask of this process.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind(settings: Settings) -> Result<Self, StartError> {
        // The socket and the token are private to this user.
        umask(Mode::RWXG | Mode::RWXO);
        let Settings { listen: address, token_file, https, .. } = settings.clone();
        let is_public = matches!(&address, Endpoint::Tcp(host) if !is_this_host(host));
        let unprotected = || {
            StartError::Settings(format!(
                "other hosts can reach {address}, so HTTPS and an access token are required; use --https-cert, \
                 --https-key and --token-file, or listen on 127.0.0.1"
            ))
        };
        if is_public && (https.is_none() || token_file.is_none()) {
            return Err(unprotected());
        }
        // Any user can connect to a TCP port, including those who cannot read the certificate's key.
        let lends_certificate = settings.cluster_tls.is_some() && matches!(address, Endpoint::Tcp(_));
        let needs_token = is_public || settings.require_token || (lends_certificate && !settings.trust_local);
        if needs_token && token_file.is_none() {
            return Err(StartError::Settings(format!(
                "any process on this host could use the service's client certificate through {address}; pass \
                 --token-file FILE to require an access token, or --trust-local (LOCK_TRUST_LOCAL=true) \
                 if you trust every local process"
            )));
        }
        let secrets =
            Arc::new(Secrets::read(token_file, https, settings.cluster_tls.clone()).map_err(StartError::Settings)?);
        let bind =
            async |at: &Endpoint| Listener::bind(at).await.map_err(|error| StartError::Listen(at.clone(), error));
        let probe_listener = match &settings.metrics_listen {
            Some(address) => Some(bind(address).await?),
            None => None,
        };
        let listener = bind(&address).await?;
        // The hosts file can also give `localhost` an address that other hosts can reach.
        if !is_public && listener.addresses().any(|bound| !bound.ip().is_loopback()) {
            return Err(unprotected());
        }
        let protection = Protection { always_needs_token: needs_token };
        Ok(Server { listener, address, probe_listener, secrets, protection, settings })
    }

    /// The URL of the service, or `unix:PATH`.
    pub fn url(&self) -> String {
        match (&self.address, self.listener.address()) {
            (Endpoint::Tcp(_), Some(address)) if self.secrets.certificate().is_some() => format!("https://{address}"),
            (Endpoint::Tcp(_), Some(address)) => format!("http://{address}"),
            (address, _) => address.to_string(),
        }
    }

    /// Returns a function that reloads the token and the certificate. The service also does this automatically when the
    /// files change.
    pub fn reloader(&self) -> impl Fn() + Send + use<> {
        let secrets = Arc::clone(&self.secrets);
        move || secrets.reload()
    }

    /// Serves requests until `stop` resolves and the callers have finished. Run it on a single-threaded runtime. It
    /// raises the process's open file limit.
    ///
    /// Dropping the future stops the service immediately. Locks that callers still hold are never released, but expire
    /// with their leases.
    pub async fn run(self, backend: impl Backend, stop: impl Future<Output = ()>) {
        let Server { address, listener, probe_listener, secrets, protection, settings } = self;
        let cluster = Cluster::start(backend.clone());
        let service = Service::start(Arc::clone(&cluster));
        let running = Running { service: Arc::clone(&service), addresses: [Some(address), settings.metrics_listen] };
        let tls = secrets.certificate().map(|first| {
            let secrets = Arc::clone(&secrets);
            Arc::new(move || secrets.certificate().unwrap_or_else(|| first.clone()).config) as TlsSource
        });
        let scope = Scope::start(backend.clone());
        let api = Arc::new(Api {
            service,
            feed: Feed::start(backend.clone()),
            survey: Survey::start(Arc::clone(&cluster), Arc::clone(&scope)),
            scope,
            history: HistoryReader::new(backend.clone()),
            probes: Probes::default(),
            observers: Arc::new(Semaphore::new(OBSERVERS_MAX)),
            secrets: Arc::clone(&secrets),
            protection,
        });
        let limits =
            Limits { connections_max: http::connections_for(RESERVED_FILES, LIMITS.connections_max), ..LIMITS };
        let probes = serve_probes(probe_listener, Arc::clone(&api));
        tokio::select! {
            () = http::serve(listener, limits, tls, move |request| Arc::clone(&api).answer(request)) => {}
            () = probes => {}
            () = report_warnings(&secrets, &backend) => {}
            () = async { stop.await; running.drain(settings.stop_timeout, &backend).await } => {}
        }
        drop(running);
        let closed = async {
            while cluster.has_callers() {
                sleep(TICK / 10).await;
            }
            if let Ok(session) = cluster.session() {
                drop(session.close().await);
            }
        };
        timeout(CLOSE_TIMEOUT, closed).await.ok();
    }
}

/// A running service. Dropping it ends all sessions, and removes its Unix socket files.
struct Running {
    service: Arc<Service>,
    addresses: [Option<Endpoint>; 2],
}

impl Running {
    /// Starts a graceful shutdown, and waits up to `limit` until no session holds or waits for a lock. The service
    /// keeps handling requests in the meantime.
    async fn drain(&self, limit: Duration, backend: &impl Backend) {
        self.service.decide(Sessions::stop);
        let counts = || self.service.inspect(Sessions::counts);
        if counts().busy > 0 && !limit.is_zero() {
            let busy = counts().busy;
            let limit = wire::readable(limit);
            backend.say(&format!(
                "waiting up to {limit} for sessions to release their locks ({busy} left); send the signal again to \
                 stop immediately"
            ));
        }

        let finished = async {
            // `LINGER` gives the callers time to end their sessions, so a service without any skips it. `has_callers`
            // adds the callers that are waiting for a reservation, which `counts` misses. The loop need not wait for
            // those, because the shutdown rejects their requests within a `TICK`, and `LINGER` leaves time to send that
            // response.
            let had_sessions = counts().sessions > 0 || self.service.cluster.has_callers();
            while counts().busy > 0 {
                sleep(TICK).await;
            }
            if had_sessions {
                sleep(LINGER).await;
            }
        };
        let has_timed_out = timeout(limit, finished).await.is_err();
        if has_timed_out && counts().busy > 0 {
            backend.say(&format!(
                "stopping with sessions still open ({}); their locks stay held until their leases expire",
                counts().busy
            ));
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.service.decide(|sessions, _| sessions.finish());
        for address in &self.addresses {
            if let Some(Endpoint::Unix(path)) = address {
                fs::remove_file(path).ok();
            }
        }
    }
}

async fn serve_probes(listener: Option<Listener>, api: Arc<Api>) {
    let Some(listener) = listener else { return std::future::pending().await };
    http::serve(listener, PROBE_LIMITS, None, move |request| std::future::ready(api.answer_probe(&request))).await;
}

/// Logs each problem with the token or the certificate once.
async fn report_warnings(secrets: &Secrets, backend: &impl Backend) {
    let mut reported = Vec::new();
    loop {
        let warnings = secrets.warnings();
        for warning in &warnings {
            if !reported.contains(warning) {
                backend.say(warning);
            }
        }
        reported = warnings;
        sleep(SECRETS_INTERVAL).await;
    }
}
