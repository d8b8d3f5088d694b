//! An HTTP/1 server that keeps callers from exhausting the process's memory or file descriptors.

mod idle;

use std::error::Error;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use wire::{Connection, Listener};

use self::idle::{BusyBody, IdleConnections};

/// TLS handshake timeout. It allows for one-second round trips and some packet loss.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to pause after `accept` fails, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A server's resource limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of concurrent connections. At the limit, a new connection replaces the one that has been idle
    /// longest, or is closed without a response if none is idle.
    pub connections_max: usize,
    /// Timeout for reading the request line and headers. It also serves as the idle timeout.
    pub head_timeout: Duration,
    /// Maximum size of the request line and headers. Must be at least 8192.
    pub head_max_bytes: usize,
    /// How long a caller may go without reading any of its response.
    pub write_stall_timeout: Duration,
    /// Maximum age of a connection. A request in flight still gets its response.
    pub lifetime: Option<Duration>,
    /// Whether a caller that has half-closed the connection still gets its response. If not, the response future is
    /// dropped.
    pub half_close: bool,
}

/// Returns the TLS settings for a new connection.
pub type TlsSource = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// Serves requests until the future is dropped, which also aborts responses in flight. Each request carries a
/// [`Caller`] in its extensions.
pub async fn serve<A, F, B>(listener: Listener, limits: Limits, tls: Option<TlsSource>, answer: A)
where
    A: Fn(Request<Incoming>) -> F + Send + Sync + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let answer = Arc::new(answer);
    let mut connections = JoinSet::new();
    let idle = IdleConnections::default();
    for number in 0..=u64::MAX {
        let connection = match listener.accept().await {
            Ok(connection) => connection.with_stall_limit(limits.write_stall_timeout),
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection; retrying");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // Finished tasks stay in the set until they are joined, and must not count towards the limit.
        while connections.try_join_next().is_some() {}
        if connections.len() >= limits.connections_max {
            // At the limit, a new connection replaces the one that has been idle for the longest time.
            let has_made_room = idle.close_oldest();
            if !has_made_room {
                // Dropping the new connection closes it without a response.
                continue;
            }
            // Wait for a task to finish and free its file descriptor before the next `accept` takes one.
            connections.join_next().await;
        }

        let socket = SharedSocket(Arc::new(Mutex::new(connection)));
        let caller = Caller { connection: Arc::downgrade(&socket.0), accepted_at: Instant::now() };
        let answer = Arc::clone(&answer);
        let tls = tls.clone();
        let tracked = idle.add(number);

        // The connection counts as busy from the request until the response is sent, so it cannot be evicted in
        // between.
        let tracked_for_requests = Arc::clone(&tracked);
        let answer = move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(caller.clone());
            let busy = tracked_for_requests.mark_busy();
            let response = answer(request);
            async move { response.await.map(|body| BusyBody::new(body, busy)) }
        };

        connections.spawn(async move {
            let serving = async move {
                let Some(tls) = tls else { return serve_requests(socket, limits, answer).await };
                if let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls()).accept(socket)).await {
                    serve_requests(stream, limits, answer).await;
                }
            };
            tokio::select! {
                biased;
                // `close_oldest` has chosen this connection.
                () = tracked.closed() => {}
                () = serving => {}
            }
        });
    }
}

/// Serves requests on one connection until it closes or reaches [`Limits::lifetime`].
async fn serve_requests<F, B>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    limits: Limits,
    answer: impl Fn(Request<Incoming>) -> F,
) where
    F: Future<Output = Response<B>>,
    B: Body<Error: Into<Box<dyn Error + Send + Sync>>> + 'static,
{
    let service = service_fn(move |request| {
        let answer = answer(request);
        async move { Ok::<_, !>(answer.await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(limits.head_timeout);
    http.max_buf_size(limits.head_max_bytes).half_close(limits.half_close);
    let mut serving = pin!(http.serve_connection(TokioIo::new(stream), service));

    let within_lifetime = timeout(limits.lifetime.unwrap_or(Duration::MAX), serving.as_mut()).await;
    if let Ok(result) = within_lifetime {
        log_error(result);
        return;
    }
    // A request in flight still gets its response.
    serving.as_mut().graceful_shutdown();
    log_error(serving.await);
}

fn log_error(result: hyper::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

/// Raises the open-file limit as far as the system allows. Returns how many connections fit while leaving `reserved`
/// file descriptors for the rest of the process: at most `wanted`, and at least 1.
pub fn connections_for(reserved: u64, wanted: usize) -> usize {
    let free = raise_file_limit().saturating_sub(reserved);
    usize::try_from(free).unwrap_or(usize::MAX).min(wanted).max(1)
}

/// Raises the limit on open files as far as the system allows, and returns the limit.
pub fn raise_file_limit() -> u64 {
    /// `OPEN_MAX` on macOS, which has no hard limit but may reject a soft limit above this.
    const OPEN_MAX: u64 = 10_240;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = maximum.or(current.map(|current| current.max(OPEN_MAX)));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        tracing::debug!(%error, "cannot raise the limit on open files");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The connection on which a request arrived.
#[derive(Clone, Debug)]
pub struct Caller {
    connection: Weak<Mutex<Connection>>,
    accepted_at: Instant,
}

impl Caller {
    /// Returns when the server accepted the connection.
    pub fn accepted_at(&self) -> Instant {
        self.accepted_at
    }

    /// Returns whether the caller has closed its side of the connection. Except on Linux, this is only known once the
    /// server has read everything the caller sent.
    pub fn has_closed(&self) -> bool {
        self.connection.upgrade().is_none_or(|connection| crate::platform::has_closed(&*connection.lock()))
    }
}

/// A connection that hyper reads and writes, and that a [`Caller`] can inspect.
struct SharedSocket(Arc<Mutex<Connection>>);

impl AsyncRead for SharedSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for SharedSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use http_body_util::Full;
    use hyper::body::Bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const LIMITS: Limits = Limits {
        connections_max: 1,
        head_timeout: LONG,
        head_max_bytes: 8 << 10,
        write_stall_timeout: LONG,
        lifetime: None,
        half_close: true,
    };

    /// Starts a server that reports whether the caller has closed its side.
    async fn start(limits: Limits) -> SocketAddr {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let address = listener.address().expect("a port");
        tokio::spawn(serve(listener, limits, None, |request| {
            let is_endless = request.uri() == "/endless";
            let has_closed = request.extensions().get::<Caller>().expect("a caller").has_closed();
            async move {
                if is_endless {
                    std::future::pending::<()>().await;
                }
                Response::new(Full::new(Bytes::from(format!("closed: {has_closed}"))))
            }
        }));
        address
    }

    /// Returns everything the server sends before it closes the connection.
    async fn send_request(mut connection: TcpStream, request: &str) -> String {
        drop(connection.write_all(request.as_bytes()).await);
        let mut answer = String::new();
        drop(timeout(LONG / 2, connection.read_to_string(&mut answer)).await.expect("closed in time"));
        answer
    }

    #[tokio::test]
    async fn at_the_limit_a_new_connection_replaces_an_idle_one_but_never_a_busy_one() {
        let address = start(Limits { connections_max: 2, ..LIMITS }).await;
        let connect = async || TcpStream::connect(address).await.expect("connected");
        let mut busy = connect().await;
        busy.write_all(b"GET /endless HTTP/1.0\r\n\r\n").await.expect("written");
        let idle = connect().await;
        let served = async {
            while send_request(connect().await, "GET / HTTP/1.0\r\n\r\n").await.is_empty() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LONG / 2, served).await.expect("a new connection is served");
        assert_eq!(send_request(idle, "").await, "");
        let mut other = connect().await;
        other.write_all(b"GET /endless HTTP/1.0\r\n\r\n").await.expect("written");
        sleep(Duration::from_millis(1100)).await;
        assert_eq!(send_request(connect().await, "GET / HTTP/1.0\r\n\r\n").await, "");
        assert_eq!(busy.try_read(&mut [0]).map_err(|error| error.kind()), Err(io::ErrorKind::WouldBlock));
    }

    #[tokio::test]
    async fn a_connection_is_closed_at_the_end_of_its_lifetime() {
        let address = start(Limits { lifetime: Some(Duration::from_secs(1)), ..LIMITS }).await;
        let connection = TcpStream::connect(address).await.expect("connected");
        assert!(send_request(connection, "GET / HTTP/1.1\r\nHost: test\r\n\r\n").await.ends_with("closed: false"));
    }

    #[tokio::test]
    async fn a_handler_sees_that_its_caller_closed_the_connection_before_the_request_was_read() {
        let address = start(LIMITS).await;
        // The server runs on this thread, so it reads nothing during these blocking calls.
        let mut connection = std::net::TcpStream::connect(address).expect("connected");
        io::Write::write_all(&mut connection, b"GET / HTTP/1.0\r\n\r\n").expect("written");
        connection.shutdown(std::net::Shutdown::Write).expect("closed");
        connection.set_nonblocking(true).expect("set");
        assert!(send_request(TcpStream::from_std(connection).expect("registered"), "").await.ends_with("closed: true"));
    }
}
