//! An open connection, over TCP or a local socket, with or without TLS.

use std::io;
use std::mem::MaybeUninit;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use rustix::net::{RecvFlags, recv};
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::Sleep;
use tokio_rustls::TlsStream;
use webpki::{EndEntityCert, KeyUsage};

use crate::descriptors::dup_to_high_fd;
use crate::hello::Offer;
use crate::read_share::{ReadShare, SharedReader};
use crate::tls::{Tls, format_names, is_valid_for, names, uris};
use crate::{HELLO_TIMEOUT, HandshakeQueue, Hello, HelloError, Welcome, balancer, handshake};

/// Idle time before the first keepalive probe, and the interval between probes. Sockets are limited, so a dead host
/// must not keep one forever.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Number of unanswered probes after which the host is considered dead.
const KEEPALIVE_PROBES: u32 = 3;
/// How long a host may leave data unacknowledged before it is considered dead. The kernel sends no probes in that
/// state, and would otherwise retransmit for a quarter of an hour.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = KEEPALIVE.saturating_mul(1 + KEEPALIVE_PROBES);

/// One open stream.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    /// The peer's certificate. `None` without TLS.
    certificate: Option<CertificateDer<'static>>,
    stall_limit: Option<StallLimit>,
    reader: Option<SharedReader>,
    /// What the welcome offered. The revision is 0 on the listening side.
    offer: Offer,
    is_forwarded: bool,
    /// Whether another process forwards the connection.
    pub(crate) has_forwarding_mark: bool,
}

/// Limits how long the peer may go without reading what we write.
#[derive(Debug)]
struct StallLimit {
    limit: Duration,
    /// Runs while the peer is not reading.
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
enum Stream {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>),
}

#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    /// Wraps a TCP stream after setting its options.
    pub(crate) fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let socket = socket2::SockRef::from(&stream);
        let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
        socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES))?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
        Ok(Socket::Tcp(stream))
    }

    /// Whether the peer has closed the connection and all of its bytes have been read.
    pub(crate) fn has_ended(&self) -> bool {
        match socket2::SockRef::from(self).peek(&mut [MaybeUninit::uninit()]) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    fn move_to_high_fd(&mut self) -> io::Result<()> {
        let Socket::Tcp(stream) = self else { return Ok(()) };
        *stream = TcpStream::from_std(dup_to_high_fd(&*stream)?.into())?;
        Ok(())
    }
}

impl Connection {
    pub(crate) fn plain(socket: Socket) -> Self {
        Connection::new(Stream::Plain(socket), None)
    }

    pub(crate) fn secure(stream: TlsStream<Socket>) -> Self {
        let certificate = handshake::peer_certificate(&stream);
        Connection::new(Stream::Tls(Box::new(stream)), certificate)
    }

    fn new(stream: Stream, certificate: Option<CertificateDer<'static>>) -> Self {
        Connection {
            stream,
            certificate,
            stall_limit: None,
            reader: None,
            offer: Offer::default(),
            is_forwarded: false,
            has_forwarding_mark: false,
        }
    }

    /// Whether the caller came in through a forwarding port; see [`crate::forwarding`].
    pub fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// Treats the connection as forwarded.
    pub fn set_forwarded(&mut self) {
        self.is_forwarded = true;
    }

    pub(crate) fn has_tls(&self) -> bool {
        matches!(self.stream, Stream::Tls(_))
    }

    pub(crate) fn set_offer(&mut self, offer: Offer) {
        self.offer = offer;
    }

    /// Returns the listener's [`REVISION`](crate::REVISION), on the dialling side.
    pub fn revision(&self) -> u32 {
        self.offer.revision
    }

    /// Makes the welcome tell a client on a forwarding port that it may keep spare connections.
    pub fn allow_spares(&mut self) {
        self.offer.allows_spares = true;
    }

    /// Returns whether the listener has called [`Connection::allow_spares`].
    pub fn allows_spares(&self) -> bool {
        self.offer.allows_spares
    }

    /// Makes a write fail with [`io::ErrorKind::TimedOut`] if the peer reads nothing for `limit`. Without a limit,
    /// responses to a client that does not read would stay in our memory.
    #[must_use]
    pub fn with_stall_limit(mut self, limit: Duration) -> Self {
        self.stall_limit = Some(StallLimit { limit, timer: None });
        self
    }

    /// Limits how much all connections with this share can read before yielding to other tasks.
    #[must_use]
    pub fn with_read_share(mut self, share: Arc<ReadShare>) -> Self {
        self.reader = Some(SharedReader::new(share));
        self
    }

    /// Makes the connection fail with [`io::ErrorKind::TimedOut`] if written data stays unacknowledged for `limit`,
    /// because the remote host is dead or the peer is not reading. This has no effect on local sockets, or on systems
    /// other than Linux.
    ///
    /// # Errors
    /// Fails if the system rejects the socket option.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub fn limit_unacknowledged(&self, limit: Duration) -> io::Result<()> {
        match self.socket() {
            #[cfg(target_os = "linux")]
            Socket::Tcp(stream) => socket2::SockRef::from(stream).set_tcp_user_timeout(Some(limit)),
            _ => Ok(()),
        }
    }

    /// Moves this connection to a high file descriptor, so that the system closes it before any client connections if
    /// this process is killed. Does nothing if no high descriptor is free.
    pub fn close_first(&mut self) {
        let socket = match &mut self.stream {
            Stream::Plain(socket) => socket,
            Stream::Tls(stream) => stream.get_mut().0,
        };
        if let Err(error) = socket.move_to_high_fd() {
            tracing::debug!(%error, "cannot move a connection to a high file descriptor");
        }
    }

    /// Moves a connection that another runtime accepted to the current one. Does nothing after the TLS handshake.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered for polling.
    pub fn into_this_runtime(mut self) -> io::Result<Self> {
        self.stream = match self.stream {
            Stream::Plain(Socket::Tcp(stream)) => Stream::Plain(Socket::Tcp(TcpStream::from_std(stream.into_std()?)?)),
            Stream::Plain(Socket::Unix(stream)) => {
                Stream::Plain(Socket::Unix(UnixStream::from_std(stream.into_std()?)?))
            }
            secure @ Stream::Tls(_) => secure,
        };
        Ok(self)
    }

    pub(crate) fn socket(&self) -> &Socket {
        match &self.stream {
            Stream::Plain(socket) => socket,
            Stream::Tls(stream) => stream.get_ref().0,
        }
    }

    /// Describes the mistake if the caller's first bytes belong to HTTP or the PROXY protocol. This neither waits for
    /// the bytes nor consumes them.
    pub fn balancer_mistake(&self) -> Option<&'static str> {
        let mut start = [0; 8];
        let length = recv(self, &mut start, RecvFlags::PEEK).ok()?.0;
        balancer::diagnose_wrong_protocol(&start[..length])
    }

    /// Rejects a caller whose first bytes have not been read.
    pub async fn reject_unread(mut self, reason: &str) {
        if self.welcome(&Welcome::Refused(reason.into())).await.is_ok() {
            handshake::linger(self).await;
        }
    }

    /// Performs the listening side of the TLS handshake, before anything else is read. Waits at most [`HELLO_TIMEOUT`]
    /// for each of the caller's two messages.
    ///
    /// # Errors
    /// Fails with a one-line reason why the caller was rejected. The caller receives a TLS alert.
    pub async fn secured(self, tls: &Tls) -> Result<Self, String> {
        self.secured_in_turn(tls, None).await?.ok_or_else(|| "the peer has disconnected".to_owned())
    }

    /// Like [`Connection::secured`], but a client waits in the queue first. Returns `None` if the caller gives up.
    pub async fn secured_in_turn(self, tls: &Tls, queue: Option<&HandshakeQueue>) -> Result<Option<Self>, String> {
        let Stream::Plain(socket) = self.stream else { return Ok(Some(self)) };
        let secured = handshake::accept(tls, socket, queue).await?.map(Connection::secure);
        Ok(secured.map(|secured| Connection {
            is_forwarded: self.is_forwarded,
            has_forwarding_mark: self.has_forwarding_mark,
            ..secured
        }))
    }

    /// Returns whether the peer presented a certificate for this name.
    pub fn has_certificate_for(&self, name: &str) -> bool {
        self.certificate.as_ref().is_some_and(|certificate| is_valid_for(certificate, name))
    }

    /// Returns the DNS names in the peer's certificate.
    pub fn names(&self) -> Vec<String> {
        self.certificate.as_ref().map(names).unwrap_or_default()
    }

    /// Returns the URIs in the peer's certificate, such as a SPIFFE id. A URI contains a colon, so it cannot be
    /// mistaken for a DNS name.
    pub fn uris(&self) -> Vec<String> {
        self.certificate.as_ref().map(uris).unwrap_or_default()
    }

    /// Returns the validity period of the peer's certificate.
    pub fn validity(&self) -> Option<RangeInclusive<SystemTime>> {
        let certificate = EndEntityCert::try_from(self.certificate.as_ref()?).ok()?;
        // The library has no accessor for the dates, but includes them in its errors for times outside the period.
        let limit = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            let limit = match certificate.verify_for_usage(&[], &[], &[], time, KeyUsage::server_auth(), None, None) {
                Err(webpki::Error::CertNotValidYet { not_before, .. }) => not_before,
                Err(webpki::Error::CertExpired { not_after, .. }) => not_after,
                _ => time,
            };
            SystemTime::UNIX_EPOCH + Duration::from_secs(limit.as_secs())
        };
        Some(limit(0)..=limit(1 << 40))
    }

    /// Formats [`Connection::names`] for display.
    pub fn names_line(&self) -> String {
        format_names(&self.names())
    }

    /// Reads the caller's hello on the listening side.
    ///
    /// # Errors
    /// See [`HelloError`]. This takes at most [`HELLO_TIMEOUT`].
    pub async fn read_hello(&mut self) -> Result<Hello, HelloError> {
        tokio::time::timeout(HELLO_TIMEOUT, Hello::read(self)).await.unwrap_or(Err(HelloError::Timeout))
    }

    /// Answers the hello.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn welcome(&mut self, welcome: &Welcome) -> io::Result<()> {
        let allows_spares = self.allows_spares();
        welcome.write(self, allows_spares).await?;
        // A client may send its first call right after its hello. Closing with that call unread would send a reset,
        // which makes some systems discard the refusal.
        if matches!(welcome, Welcome::Refused(_)) {
            let _unread = recv(&*self, &mut [0; 1024], RecvFlags::empty());
        }
        Ok(())
    }

    /// Returns the peer's address, for logs.
    pub fn peer(&self) -> String {
        match self.socket() {
            Socket::Tcp(stream) => stream.peer_addr().map_or_else(|_| "(gone)".into(), |address| address.to_string()),
            Socket::Unix(_) => "(local socket)".into(),
        }
    }
}

impl StallLimit {
    /// Resolves once the peer has read nothing for too long.
    fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let limit = self.limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        timer.as_mut().poll(cx).map(|()| io::Error::new(io::ErrorKind::TimedOut, "the peer has stopped reading"))
    }
}

/// Passes on the result of a write, or returns an error if the peer has not read for too long.
fn apply_stall_limit<T>(
    stall_limit: &mut Option<StallLimit>,
    poll: Poll<io::Result<T>>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<T>> {
    match stall_limit {
        Some(stall_limit) if poll.is_pending() => stall_limit.poll_stalled(cx).map(Err),
        Some(stall_limit) => {
            stall_limit.timer = None;
            poll
        }
        None => poll,
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket().as_fd()
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Socket::Tcp(stream) => stream.as_fd(),
            Socket::Unix(stream) => stream.as_fd(),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Connection { stream, reader, .. } = &mut *self;
        match reader {
            Some(reader) => reader.poll_read(cx, buf, |cx, buf| stream.poll_read(cx, buf)),
            None => stream.poll_read(cx, buf),
        }
    }
}

impl Stream {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            // A missing close alert is harmless, because frames are length-prefixed and an unanswered request fails.
            Stream::Tls(stream) => match Pin::new(stream).poll_read(cx, buf) {
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
                poll => poll,
            },
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Connection { stream, stall_limit, .. } = &mut *self;
        let written = match stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        };
        apply_stall_limit(stall_limit, written, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Connection { stream, stall_limit, .. } = &mut *self;
        let flushed = match stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        };
        // With TLS, a write may only reach a buffer, in which case it is the flush that waits for the peer.
        if flushed.is_pending() { apply_stall_limit(stall_limit, flushed, cx) } else { flushed }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Socket::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Socket::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Socket::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Socket::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    /// After a TLS error, tokio-rustls writes only once. The default method would send just the first queued record,
    /// and lose the alert behind it.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Socket::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Socket::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Socket::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Socket::Unix(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Socket::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Socket::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{Endpoint, Listener};

    #[tokio::test]
    async fn a_connection_to_be_closed_first_gets_a_high_fd_and_still_works() {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let endpoint = Endpoint::Tcp(listener.address().expect("a port").to_string());
        let mut dialled = TcpStream::connect(endpoint.to_string()).await.expect("connected");
        dialled.write_all(b"a").await.expect("written");
        let mut accepted = listener.accept().await.expect("a connection");
        accepted.close_first();
        let Socket::Tcp(stream) = accepted.socket() else { panic!("a local socket") };
        assert!(stream.as_raw_fd() > 100, "{stream:?}");
        dialled.write_all(b"b").await.expect("written");
        let mut read = [0; 2];
        accepted.read_exact(&mut read).await.expect("both arrive");
        assert_eq!(&read, b"ab");
        drop(accepted);
        assert_eq!(dialled.read(&mut read).await.expect("the end"), 0, "no other descriptor keeps it open");
    }

    /// The system defaults add up to between eleven and fifteen minutes.
    #[tokio::test]
    async fn both_sides_notice_a_dead_host_within_forty_seconds() {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let endpoint = Endpoint::Tcp(listener.address().expect("a port").to_string());
        let dialled = TcpStream::connect(endpoint.to_string()).await.expect("connected");
        let Stream::Plain(accepted) = listener.accept().await.expect("a connection").stream else {
            panic!("TLS without a handshake")
        };
        for socket in [Socket::tcp(dialled).expect("options are set"), accepted] {
            let Socket::Tcp(stream) = socket else { panic!("a local socket") };
            let socket = socket2::SockRef::from(&stream);
            let idle = socket.tcp_keepalive_time();
            let interval = socket.tcp_keepalive_interval();
            let probes = socket.tcp_keepalive_retries().expect("set");
            assert!(socket.keepalive().expect("set"));
            assert_eq!(idle.expect("set") + probes * interval.expect("set"), Duration::from_secs(40));
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_user_timeout().expect("set"), Some(Duration::from_secs(40)));
        }
    }
}
