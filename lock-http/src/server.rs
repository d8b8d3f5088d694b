//! The start and the end of the service.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use daemon::files;
use daemon::http::{self, Limits, TlsSource};
use lock_client::{Endpoint, Listener, input};
use rustix::fs::Mode;
use rustix::process::umask;

use crate::Backend;
use crate::cluster::Cluster;
use crate::feed::Feed;
use crate::handlers::Api;
use crate::https::HttpsFiles;
use crate::protection::{Protection, is_this_host};
use crate::service::Service;

/// Shortest token. A shorter one could be guessed.
const TOKEN_MIN_BYTES: usize = 16;
/// Largest token file. A longer token would not fit into the head of a request.
const TOKEN_FILE_MAX_BYTES: u64 = 128 << 10;
/// File descriptors that callers cannot take, because the connections to the cluster need them.
const RESERVED_FILES: u64 = 100;
const LIMITS: Limits = Limits {
    // A caller that waits for a lock uses one connection.
    connections_max: 10_000,
    // Longer than the time for which client libraries reuse an idle connection.
    head_timeout: Duration::from_secs(75),
    // 64 names of locks fit in.
    head_max_bytes: 128 << 10,
    unread_max: Duration::from_secs(30),
    lifetime: None,
    // A caller that has closed its connection stops waiting for locks.
    half_close: false,
};

/// Where the service listens, and how it is protected.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Address to listen on. If other hosts can reach it, the other settings are required.
    pub listen: Endpoint,
    /// File with the token. It is created if it does not exist.
    pub token_file: Option<PathBuf>,
    /// PEM files with the certificate and the private key for HTTPS.
    pub https: Option<(PathBuf, PathBuf)>,
}

/// Why the service does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings or their files are wrong. The text names the cause.
    #[error("{0}")]
    Settings(String),
    /// The system refuses the address.
    #[error("cannot listen on {0}: {1}; choose another address with --listen")]
    Listen(Endpoint, io::Error),
}

/// A service that has bound its address.
#[derive(Debug)]
pub struct Server {
    address: Endpoint,
    listener: Listener,
    https: Option<HttpsFiles>,
    protection: Protection,
}

impl Server {
    /// Reads the files and binds the address. Also sets the umask of this process.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind(settings: Settings) -> Result<Self, StartError> {
        // The socket and the token are private to this user.
        umask(Mode::RWXG | Mode::RWXO);
        let token = settings.token_file.as_deref().map(token).transpose()?;
        let https = settings.https.map(|(certificate, key)| HttpsFiles::new(certificate, key));
        let https = https.transpose().map_err(StartError::Settings)?;
        let address = settings.listen;
        let always = matches!(&address, Endpoint::Tcp(host) if !is_this_host(host));
        if always && (https.is_none() || token.is_none()) {
            return Err(StartError::Settings(format!(
                "other hosts can reach {address}: use --https-cert, --https-key and --token-file, or listen on 127.0.0.1"
            )));
        }
        let listener = Listener::bind(&address).await.map_err(|error| StartError::Listen(address.clone(), error))?;
        Ok(Server { address, listener, https, protection: Protection { token, always } })
    }

    /// The URL of the service, or `unix:PATH`.
    pub fn url(&self) -> String {
        match (&self.address, self.listener.address()) {
            (Endpoint::Tcp(_), Some(address)) if self.https.is_some() => format!("https://{address}"),
            (Endpoint::Tcp(_), Some(address)) => format!("http://{address}"),
            (address, _) => address.to_string(),
        }
    }

    /// Serves until `stop` resolves. Run it on a runtime with one thread. It raises the limit on open
    /// files of this process.
    pub async fn run(self, backend: impl Backend, stop: impl Future<Output = ()>) {
        let cluster = Cluster::new(backend.clone());
        let service = Service::start(cluster.clone());
        let api = Arc::new(Api { service, feed: Feed::start(backend), protection: self.protection });
        let limits =
            Limits { connections_max: http::connections_for(RESERVED_FILES, LIMITS.connections_max), ..LIMITS };
        let tls = self.https.map(|files| Arc::new(move || files.current()) as TlsSource);
        let answering = Arc::clone(&api);
        let answer = move |request| Arc::clone(&answering).answer(request);
        tokio::select! {
            () = http::serve(self.listener, limits, tls, answer) => {}
            () = stop => {}
        }
        if let Endpoint::Unix(path) = &self.address {
            fs::remove_file(path).ok();
        }
        // Callers may rely on their locks until their leases end. So the locks are not released, but
        // end with the session's lease. Dropping `api` first would release them.
        cluster.abandon();
        drop(api);
    }
}

/// Reads the token, or creates a random one.
fn token(file: &Path) -> Result<String, StartError> {
    let wrong = |problem: String| StartError::Settings(format!("{}: {problem}", file.display()));
    if !file.exists() {
        let token = format!("{:032x}\n", rand::random::<u128>());
        match files::create(file, token.as_bytes(), 0o600) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(wrong(error.to_string())),
            // Another service may have created it at the same moment.
            _ => {}
        }
    }
    let token = input::read_text(file, TOKEN_FILE_MAX_BYTES).map_err(wrong)?.trim().to_owned();
    if token.len() < TOKEN_MIN_BYTES {
        return Err(wrong(format!(
            "a token has at least {TOKEN_MIN_BYTES} characters; remove the file to get a random one"
        )));
    }
    Ok(token)
}
