//! The sockets of the service: TCP or a local socket, with or without TLS.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use lock_client::Listener;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::handlers::Api;

/// Connections at the same time. A caller that waits for a lock uses one.
const CONNECTIONS_MAX: usize = 10_000;
/// Time for a request to arrive, and longest idle time between two requests. It is longer than the
/// time for which client libraries reuse an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(75);
/// Longest TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Time in which a caller has to take at least one byte of its answer.
const UNREAD_MAX: Duration = Duration::from_secs(30);
/// Largest line and headers of a request. 64 names of locks fit in.
const HEAD_MAX_BYTES: usize = 128 << 10;
/// Pause after the system refused to accept a connection, for example because no file descriptor is
/// left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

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
    fn current(&self) -> Arc<ServerConfig> {
        let mut config = self.config.lock();
        if let Ok(read) = read(&self.certificate, &self.key) {
            *config = read;
        }
        Arc::clone(&config)
    }
}

fn read(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, String> {
    let wrong = |path: &Path, error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain = chain.map_err(|error| wrong(certificate, &error))?;
    let private_key = PrivateKeyDer::from_pem_file(key).map_err(|error| wrong(key, &error))?;
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let config = config.with_no_client_auth().with_single_cert(chain, private_key);
    config.map(Arc::new).map_err(|error| wrong(certificate, &error))
}

/// Answers requests until the future is dropped, which also ends the answers under way.
pub(crate) async fn serve(listener: Listener, https: Option<Arc<HttpsFiles>>, api: Arc<Api>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let connection = match listener.accept().await {
            Ok(connection) => connection.with_stall_limit(UNREAD_MAX),
            Err(error) => {
                tracing::warn!(%error, "no connection can be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
        let (api, https, connected_at) = (Arc::clone(&api), https.clone(), api.service.now());
        connections.spawn(async move {
            match https {
                None => answer_all(connection, &api, connected_at).await,
                Some(files) => {
                    let handshake = TlsAcceptor::from(files.current()).accept(connection);
                    if let Ok(Ok(stream)) = timeout(HANDSHAKE_MAX, handshake).await {
                        answer_all(stream, &api, connected_at).await;
                    }
                }
            }
            drop(place);
        });
    }
}

async fn answer_all(stream: impl AsyncRead + AsyncWrite + Unpin, api: &Api, connected_at: Duration) {
    let service = service_fn(async |request| Ok::<_, Infallible>(api.answer(request, connected_at).await));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_MAX_BYTES);
    if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a connection broke");
    }
}
