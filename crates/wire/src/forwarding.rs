//! Forwarded connections, where a process relays bytes between a client and a member.
//!
//! The forwarder does not interpret these bytes, so TLS stays end to end. It can send a mark byte ahead of them, in
//! which case the member gives that client no address to dial and never treats the connection as another member's. Any
//! caller may send the mark, because it only takes privileges away.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest, copy, sink, split};
use tokio::time::timeout;

use crate::connection::Socket;
use crate::dial::dial_plain;
use crate::{Connection, DialError, Endpoint, HELLO_TIMEOUT, HelloError};

/// Neither a hello nor a TLS record begins with this byte.
const MARKER_BYTE: u8 = 0xf0;
/// How long a client can keep writing after the member has closed. Without this delay, a reset could overtake the
/// member's last bytes.
const LINGER: Duration = Duration::from_millis(500);

impl Connection {
    /// Waits for the caller's first byte on the listening side, and consumes it if it is the mark.
    ///
    /// # Errors
    /// Fails if the caller has disconnected, or sends nothing within [`HELLO_TIMEOUT`].
    pub async fn read_mark(&mut self) -> Result<(), HelloError> {
        let first = timeout(HELLO_TIMEOUT, self.socket().peek()).await.map_err(|_| HelloError::Timeout)??;
        if first == MARKER_BYTE {
            self.read_u8().await?;
            self.set_forwarded();
            self.has_forwarding_mark = true;
        }
        Ok(())
    }

    /// The host of the process that forwards this connection over TCP, if there is one.
    pub fn forwarder(&self) -> Option<IpAddr> {
        match self.socket() {
            Socket::Tcp(stream) if self.has_forwarding_mark => Some(stream.peer_addr().ok()?.ip()),
            _ => None,
        }
    }
}

impl Socket {
    async fn peek(&self) -> io::Result<u8> {
        let mut first = [0];
        let peek = || Ok(recv(self, &mut first, RecvFlags::PEEK)?.0);
        let length = match self {
            Socket::Tcp(stream) => stream.async_io(Interest::READABLE, peek).await?,
            Socket::Unix(stream) => stream.async_io(Interest::READABLE, peek).await?,
        };
        if length == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(first[0]) }
    }
}

/// Connects to a member for [`relay`].
///
/// # Errors
/// Fails if the member cannot be reached within `limit`.
pub async fn connect(member: &Endpoint, sends_mark: bool, limit: Duration) -> Result<Connection, DialError> {
    let mut connection = dial_plain(member, limit).await?;
    if sends_mark {
        connection.write_u8(MARKER_BYTE).await?;
    }
    Ok(connection)
}

/// Relays bytes in both directions until the member closes its connection.
///
/// A client can send a release and exit (C2). Writes to it then fail, but its bytes still reach the member.
pub async fn relay(client: Connection, member: Connection) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_member, mut to_member) = split(member);
    let mut requests = pin!(async {
        drop(copy(&mut from_client, &mut to_member).await);
        drop(to_member.shutdown().await);
    });
    let mut answers = pin!(async {
        if copy(&mut from_member, &mut to_client).await.is_err() {
            drop(copy(&mut from_member, &mut sink()).await);
        }
        drop(to_client.shutdown().await);
    });
    tokio::select! {
        () = &mut requests => answers.await,
        () = &mut answers => drop(timeout(LINGER, requests).await),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::net::UnixStream;

    use super::*;

    fn pair() -> (Connection, Connection) {
        let (one, other) = UnixStream::pair().expect("sockets");
        (Connection::plain(Socket::Unix(one)), Connection::plain(Socket::Unix(other)))
    }

    #[tokio::test]
    async fn only_the_marker_byte_is_consumed_from_the_start_of_a_connection() {
        for (sent, is_forwarded) in [(&[MARKER_BYTE, 7][..], true), (&[7], false)] {
            let (mut caller, mut listener) = pair();
            caller.write_all(sent).await.expect("written");
            listener.read_mark().await.expect("a first byte");
            assert_eq!((listener.is_forwarded(), listener.read_u8().await.ok()), (is_forwarded, Some(7)));
        }
        let (caller, mut listener) = pair();
        drop(caller);
        assert_matches!(listener.read_mark().await, Err(HelloError::Io(_)));
    }

    #[tokio::test]
    async fn a_disconnected_clients_last_bytes_reach_a_member_that_is_still_writing() {
        let (mut client, front) = pair();
        let (back, mut member) = pair();
        client.write_all(b"release").await.expect("written");
        drop(client);
        let relayed = tokio::spawn(relay(front, back));
        member.write_all(&vec![0; 1 << 20]).await.expect("the relay takes answers that no client reads");
        let mut arrived = Vec::new();
        member.read_to_end(&mut arrived).await.expect("read");
        assert_eq!(arrived, b"release");
        drop(member);
        relayed.await.expect("the relay ends");
    }

    #[tokio::test]
    async fn a_client_that_never_closes_does_not_keep_the_relay_open() {
        let (mut client, front) = pair();
        let (back, mut member) = pair();
        member.write_all(b"refused").await.expect("written");
        drop(member);
        relay(front, back).await;
        let mut arrived = Vec::new();
        client.read_to_end(&mut arrived).await.expect("read");
        assert_eq!(arrived, b"refused");
    }
}
