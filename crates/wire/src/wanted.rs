//! Dials that ask for particular members.
//!
//! A client with a single address cannot choose which member it reaches. To open spare connections, it therefore lists
//! the members that it wants, and keeps dialling until it has them all. The member that it reaches either answers such
//! a connection itself, or declines it **before any cryptography**.
//!
//! The set is sent in the `secret` field of a client's hello, and with TLS also in an application protocol (ALPN) name.
//! It is not authenticated, because it only decides which member answers.

use std::io;

use futures::FutureExt;
use rustix::net::{RecvFlags, recv};
use rustls::server::Acceptor;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::time::timeout;

use crate::connection::Socket;
use crate::{Connection, HELLO_TIMEOUT, Hello, HelloError, Role, handshake};

/// Prefix of the application protocol name. The set follows as 16 hexadecimal digits.
const PROTOCOL_PREFIX: &str = "plumeria-wants-";
/// A longer first message is treated as having no set. A ClientHello with post-quantum keys is about 2 KiB.
const FIRST_MESSAGE_MAX_BYTES: usize = 8 << 10;
/// A TLS record with the fatal alert `no_application_protocol`.
const DECLINING_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 120];

/// The members that a client wants, with one bit per id modulo 64. Never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted(u64);

impl Wanted {
    /// Whether this member may answer. If two ids share a bit, a client can reach a member that it is already connected
    /// to.
    pub fn contains(self, member: u64) -> bool {
        self.0 & bit(member) != 0
    }

    fn from_bits(bits: u64) -> Option<Wanted> {
        if bits == 0 { None } else { Some(Wanted(bits)) }
    }

    pub(crate) fn protocol(self) -> Vec<u8> {
        format!("{PROTOCOL_PREFIX}{:016x}", self.0).into_bytes()
    }

    fn from_protocol(protocol: &[u8]) -> Option<Wanted> {
        let digits = str::from_utf8(protocol).ok()?.strip_prefix(PROTOCOL_PREFIX)?;
        Wanted::from_bits(u64::from_str_radix(digits, 16).ok()?)
    }
}

fn bit(member: u64) -> u64 {
    1 << (member % 64)
}

impl Hello {
    /// The hello for a spare connection to one of these members. Any other member declines the dial with
    /// [`DialError::Refused`](crate::DialError::Refused), as does one that is short of connections.
    pub fn wanting(cluster: u128, members: impl IntoIterator<Item = u64>) -> Hello {
        let bits = members.into_iter().fold(0, |bits, member| bits | bit(member));
        Hello { role: Role::Client, cluster, sender: 0, secret: bits.into() }
    }

    pub(crate) fn wanted(&self) -> Option<Wanted> {
        if self.role == Role::Client { Wanted::from_bits(self.secret as u64) } else { None }
    }
}

impl Connection {
    /// Waits for the caller's first message on the listening side, and returns the members that it wants. The message
    /// is left unread for the handshake or a relay, which also report it if it is invalid or truncated.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the message is still incomplete after [`HELLO_TIMEOUT`].
    pub async fn peek_wanted(&self) -> Result<Option<Wanted>, HelloError> {
        Ok(timeout(HELLO_TIMEOUT, self.socket().peek_wanted()).await.map_err(|_| HelloError::Timeout)??)
    }

    /// Declines a caller after [`Connection::peek_wanted`]. A TLS alert has no room for the reason.
    pub async fn decline(mut self, has_tls: bool, reason: &str) {
        if !has_tls {
            return self.reject_unread(reason).await;
        }
        if self.write_all(&DECLINING_ALERT).await.is_ok() {
            handshake::linger(self).await;
        }
    }
}

impl Socket {
    async fn peek_wanted(&self) -> io::Result<Option<Wanted>> {
        let peek = || {
            let mut buffer = [0; FIRST_MESSAGE_MAX_BYTES];
            let length = recv(self, &mut buffer, RecvFlags::PEEK)?.0;
            match parse(&buffer[..length]) {
                FirstMessage::Complete(wanted) => Ok(wanted),
                FirstMessage::Incomplete if length == FIRST_MESSAGE_MAX_BYTES => Ok(None),
                // After this error, the socket counts as ready only when more bytes arrive.
                FirstMessage::Incomplete => Err(io::ErrorKind::WouldBlock.into()),
            }
        };
        loop {
            let (ready, peeked) = match self {
                Socket::Tcp(stream) => {
                    (stream.ready(Interest::READABLE).await?, stream.try_io(Interest::READABLE, peek))
                }
                Socket::Unix(stream) => {
                    (stream.ready(Interest::READABLE).await?, stream.try_io(Interest::READABLE, peek))
                }
            };
            match peeked {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            // A closed socket stays ready, so this loop would never wait again.
            if ready.is_read_closed() {
                return Ok(None);
            }
        }
    }
}

/// The result of parsing the bytes received so far.
#[derive(Debug, PartialEq, Eq)]
enum FirstMessage {
    /// More bytes would not change the result.
    Complete(Option<Wanted>),
    Incomplete,
}

fn parse(bytes: &[u8]) -> FirstMessage {
    match Hello::read(&mut &*bytes).now_or_never().expect("reading from memory does not wait") {
        Ok(hello) => FirstMessage::Complete(hello.wanted()),
        Err(HelloError::SpeaksTls) => parse_client_hello(bytes),
        Err(HelloError::Io(_)) => FirstMessage::Incomplete,
        Err(_) => FirstMessage::Complete(None),
    }
}

fn parse_client_hello(mut bytes: &[u8]) -> FirstMessage {
    let mut acceptor = Acceptor::default();
    while !bytes.is_empty() {
        if acceptor.read_tls(&mut bytes).is_err() {
            return FirstMessage::Complete(None);
        }
        match acceptor.accept() {
            Ok(Some(accepted)) => {
                let wanted = accepted.client_hello().alpn().into_iter().flatten().find_map(Wanted::from_protocol);
                return FirstMessage::Complete(wanted);
            }
            Ok(None) => {}
            Err(_) => return FirstMessage::Complete(None),
        }
    }
    FirstMessage::Incomplete
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::time::Duration;

    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use tokio::io::AsyncReadExt;
    use tokio::net::UnixStream;

    use super::*;

    const TWO_AND_THREE: Wanted = Wanted(0b1100);

    fn plain_hello(hello: Hello) -> Vec<u8> {
        let mut bytes = Vec::new();
        hello.write(&mut bytes, &[]).now_or_never().expect("it does not wait").expect("written");
        bytes
    }

    fn client_hello(protocols: &[&str]) -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(Arc::new(crate::crypto_provider()));
        let config = config.with_safe_default_protocol_versions().expect("versions");
        let mut config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        let name = "member.plumeria".try_into().expect("a name");
        let mut bytes = Vec::new();
        ClientConnection::new(Arc::new(config), name).expect("a client").write_tls(&mut bytes).expect("written");
        bytes
    }

    fn pair() -> (UnixStream, Connection) {
        let (caller, listener) = UnixStream::pair().expect("sockets");
        (caller, Connection::plain(Socket::Unix(listener)))
    }

    #[test]
    fn the_set_has_the_documented_encoding() {
        assert_eq!(plain_hello(Hello::wanting(0, [2, 67]))[27..], [&[0; 8][..], &[0x0c], &[0; 15]].concat());
        assert_eq!(TWO_AND_THREE.protocol(), b"plumeria-wants-000000000000000c");
    }

    #[test]
    fn other_first_messages_have_no_set() {
        for bytes in [
            plain_hello(Hello::wanting(0, [])),
            plain_hello(Hello { role: Role::Peer, cluster: 0, sender: 1, secret: 12 }),
            client_hello(&[]),
            client_hello(&["h2", "plumeria-wants-many", "plumeria-wants-0000000000000000"]),
            vec![0x16, 3, 1, 0, 4, 9, 0, 0, 0],
            b"GET".to_vec(),
        ] {
            assert_eq!(parse(&bytes), FirstMessage::Complete(None), "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn a_first_message_in_several_segments_is_awaited_and_stays_unread() {
        for sent in [plain_hello(Hello::wanting(7, [2, 3])), client_hello(&["h2", "plumeria-wants-000000000000000c"])] {
            let (mut caller, mut listener) = pair();
            {
                let mut peeking = pin!(listener.peek_wanted());
                for segment in [&sent[..1], &sent[1..4], &sent[4..sent.len() - 1]] {
                    caller.write_all(segment).await.expect("written");
                    assert!(timeout(Duration::from_millis(10), &mut peeking).await.is_err(), "it is incomplete");
                }
                caller.write_all(&sent[sent.len() - 1..]).await.expect("written");
                assert_eq!(peeking.await.expect("complete"), Some(TWO_AND_THREE));
            }
            let mut read = vec![0; sent.len()];
            listener.read_exact(&mut read).await.expect("read");
            assert_eq!(read, sent);
        }
    }

    #[tokio::test]
    async fn a_caller_that_disconnects_during_its_first_message_ends_the_wait() {
        let (mut caller, listener) = pair();
        caller.write_all(&client_hello(&[])[..20]).await.expect("written");
        drop(caller);
        assert_eq!(listener.peek_wanted().await.expect("no timeout"), None);
    }
}
