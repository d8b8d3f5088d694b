//! Dialling, up to the end of the hello.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, UnixStream};

use crate::connection::Socket;
use crate::look_up::{HOSTS, LookUps};
use crate::tls::{Expected, Tls};
use crate::{Connection, Endpoint, Hello, HelloError, Welcome, handshake};

/// The look-up of a known host may take a dial's timeout divided by this number, in addition to the
/// timeout. It is short, because a client must be able to dial all members of a cluster within its
/// lease.
const LOOK_UP_PART: u32 = 4;

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No process listens there, or the connection broke.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The TLS handshake failed: one side refused a certificate or does not speak TLS.
    #[error("{0}")]
    Tls(String),
    /// The other side's first frame was wrong.
    #[error("{0}")]
    Hello(#[from] HelloError),
    /// The other side refused the connection and gave this reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The dial took longer than the caller's timeout.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
}

impl DialError {
    /// Returns whether the system reported at once that no process listens there. The member is
    /// then stopped and not only slow.
    pub fn is_connection_refused(&self) -> bool {
        matches!(self, DialError::Io(error) if matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound))
    }
}

/// Connects without TLS, sends the hello, and waits for the welcome. Returns the connection with
/// the listener's cluster and member id.
///
/// # Errors
/// See [`dial_with`].
pub async fn dial(endpoint: &Endpoint, hello: &Hello, timeout: Duration) -> Result<(Connection, u128, u64), DialError> {
    dial_with(None, endpoint, hello, timeout).await
}

/// Does the same as [`dial`], with TLS if it is given. The other side must then be the expected
/// member.
///
/// The look-up of a host's name has a time limit of its own, because a resolver whose first name
/// server is down often needs longer than `timeout`. If the host's address is known from an earlier
/// look-up, a new one may take a quarter of `timeout` before the known address is dialled.
///
/// # Errors
/// See [`DialError`]. After the look-up, the dial takes at most `timeout`.
pub async fn dial_with(
    tls: Option<(&Tls, Expected)>,
    endpoint: &Endpoint,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Connection, u128, u64), DialError> {
    dial_found(&HOSTS, tls, endpoint, hello, timeout).await
}

async fn dial_found(
    hosts: &LookUps,
    tls: Option<(&Tls, Expected)>,
    endpoint: &Endpoint,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Connection, u128, u64), DialError> {
    let addresses = match endpoint {
        Endpoint::Tcp(address) => hosts.find(address, timeout / LOOK_UP_PART).await?,
        Endpoint::Unix(_) => Vec::new(),
    };
    let work = async {
        let socket = match endpoint {
            Endpoint::Tcp(_) => Socket::tcp(connect(&addresses, timeout).await?)?,
            Endpoint::Unix(path) => Socket::Unix(UnixStream::connect(path).await?),
        };
        let mut connection = match tls {
            None => Connection::plain(socket),
            Some((tls, expected)) => {
                // Boxed, because the handshake is many times as large as the rest of this future.
                Connection::secure(Box::pin(handshake::connect(tls, expected, socket)).await.map_err(DialError::Tls)?)
            }
        };
        hello.write(&mut connection).await.map_err(|error| hello_error(error.into()))?;
        match Welcome::read(&mut connection).await.map_err(hello_error)? {
            (Welcome::Accepted { cluster, member }, revision) => {
                connection.set_revision(revision);
                Ok((connection, cluster, member))
            }
            (Welcome::Refused(reason), _) => Err(DialError::Refused(reason)),
        }
    };
    let dialled = tokio::time::timeout(timeout, work).await.unwrap_or(Err(DialError::Timeout(timeout)));
    // A refusal comes from the host, so its address is right.
    if let (Err(error), Endpoint::Tcp(address)) = (&dialled, endpoint)
        && !matches!(error, DialError::Refused(_))
    {
        hosts.doubt(address);
    }
    dialled
}

/// Connects to the first address that accepts. Each address has an equal share of the time, so that
/// a silent one does not hide the next.
async fn connect(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let share = timeout / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX);
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    for (place, address) in addresses.iter().enumerate() {
        let connecting = TcpStream::connect(address);
        let is_last = place + 1 == addresses.len();
        // The last address may use the rest of the caller's time.
        let connected = if is_last { Ok(connecting.await) } else { tokio::time::timeout(share, connecting).await };
        match connected {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = io::Error::new(io::ErrorKind::TimedOut, format!("no answer from {address}")),
        }
    }
    Err(failure)
}

/// In TLS 1.3, the dialling side learns with its first read that its certificate was refused.
fn hello_error(error: HelloError) -> DialError {
    match &error {
        HelloError::Io(io) => handshake::tls_reason(io).map_or(DialError::Hello(error), DialError::Tls),
        _ => DialError::Hello(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::look_up::tests::NameServer;
    use crate::{Listener, Role};

    async fn welcome_all(listener: Listener) {
        loop {
            let mut connection = listener.accept().await.expect("a connection");
            connection.read_hello().await.expect("a hello");
            connection.welcome(&Welcome::Accepted { cluster: 7, member: 2 }).await.expect("written");
        }
    }

    #[tokio::test]
    async fn a_known_host_can_be_dialled_while_the_name_server_is_silent() {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let address = listener.address().expect("it has one");
        let serving = tokio::spawn(welcome_all(listener));
        let server = NameServer::start();
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let (endpoint, timeout) = ("db-1.example:80".parse().expect("an address"), Duration::from_secs(2));
        server.answers(Ok(address));
        for _ in 0..3 {
            let dial = dial_found(&server.look_ups, None, &endpoint, &hello, timeout);
            let dialled = tokio::time::timeout(timeout, dial).await.expect("within the dial's time");
            assert_eq!(dialled.expect("welcomed").2, 2);
            server.look_ups.doubt("db-1.example:80");
        }
        serving.abort();
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next() {
        let timeout = Duration::from_millis(400);
        let silent = tokio::net::TcpSocket::new_v4().expect("a socket");
        silent.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
        let silent = silent.listen(1).expect("it listens");
        let silent_address = silent.local_addr().expect("it has one");
        let mut waiting = Vec::new();
        // A full queue accepts no further connection and does not answer.
        while let Ok(stream) = tokio::time::timeout(timeout / 4, TcpStream::connect(silent_address)).await {
            waiting.push(stream.expect("accepted"));
        }
        let next = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let next_address = next.local_addr().expect("it has one");
        let connected = tokio::time::timeout(timeout, connect(&[silent_address, next_address], timeout)).await;
        let stream = connected.expect("within the time").expect("the second address accepts");
        assert_eq!(stream.peer_addr().expect("it has one"), next_address);
    }
}
