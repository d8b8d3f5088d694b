//! The start and the end of the service.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lock_client::{Endpoint, Listener};
use rustix::fs::Mode;
use rustix::process::{Resource, getrlimit, setrlimit, umask};

use crate::Backend;
use crate::cluster::Cluster;
use crate::feed::Feed;
use crate::handlers::Api;
use crate::listen::{HttpsFiles, serve};
use crate::protection::{Protection, is_this_host};
use crate::service::Service;

/// Shortest token. A shorter one could be guessed.
const TOKEN_MIN_BYTES: usize = 16;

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
    /// Reads the files and binds the address. Also sets the umask of this process, and raises its
    /// limit on open files.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind(settings: Settings) -> Result<Self, StartError> {
        // The socket and the token are private to this user.
        umask(Mode::RWXG | Mode::RWXO);
        allow_many_connections();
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

    /// Serves until `stop` resolves. Run it on a runtime with one thread.
    pub async fn run(self, backend: impl Backend, stop: impl Future<Output = ()>) {
        let cluster = Cluster::new(backend.clone());
        let service = Service::start(cluster.clone());
        let api = Arc::new(Api { service, feed: Feed::start(backend), protection: self.protection });
        tokio::select! {
            () = serve(self.listener, self.https.map(Arc::new), Arc::clone(&api)) => {}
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

/// Raises the limit on open files, because each caller that waits for a lock needs a connection.
/// Most systems allow only 1024 files by default.
fn allow_many_connections() {
    let limit = getrlimit(Resource::Nofile);
    // Without a greater limit, the service accepts fewer connections.
    setrlimit(Resource::Nofile, rustix::process::Rlimit { current: limit.maximum, ..limit }).ok();
}

/// Reads the token, or creates a random one.
fn token(file: &Path) -> Result<String, StartError> {
    let wrong = |problem: String| StartError::Settings(format!("{}: {problem}", file.display()));
    match fs::File::options().write(true).create_new(true).mode(0o600).open(file) {
        Ok(mut created) => {
            let token = format!("{:032x}", rand::random::<u128>());
            created.write_all(format!("{token}\n").as_bytes()).map_err(|error| wrong(error.to_string()))?;
            Ok(token)
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let token = fs::read_to_string(file).map_err(|error| wrong(error.to_string()))?.trim().to_owned();
            if token.len() < TOKEN_MIN_BYTES {
                return Err(wrong(format!("a token has at least {TOKEN_MIN_BYTES} characters")));
            }
            Ok(token)
        }
        Err(error) => Err(wrong(error.to_string())),
    }
}
