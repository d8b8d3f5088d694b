//! The first frame in each direction. Its layout never changes, so that any two versions can tell each other why they
//! are rejecting a connection.
//!
//! ```text
//! hello    magic "PLUMERIA" | version u16 | role u8 | cluster u128 | sender u64 | secret u128
//! welcome  magic "PLUMERIA" | version u16 | code u8 | cluster u128 | member u64 |
//!          length u16 | reason
//! ```
//! All numbers are little endian. The magic and version come first and are checked before the rest. An accepting
//! welcome carries the listener's revision (u32) in place of a reason, and a missing revision means 0. The revision may
//! be followed by the byte 1; see [`Offer::allows_spares`].

use std::io;
use std::time::Duration;

use bytes::Buf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::balancer::NO_HTTP;

/// Version of the messages after the hello. It must be the same on both ends.
pub const VERSION: u16 = 1;
/// Revision of the messages within [`VERSION`]. Later revisions only add calls and variants, which a side may use only
/// if its peer supports that revision.
///
/// - 11: dials that ask for particular members ([`Hello::wanting`]), and the calls `is_in_use` and `fetch_mail`
pub const REVISION: u32 = 11;
/// Oldest member revision that can be dialled, which corresponds to version 0.2.0.
pub const REVISION_MIN: u32 = 11;

/// Timeout for the peer's first frame. It limits how long a silent caller can occupy a socket.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

const MAGIC: &[u8; 8] = b"PLUMERIA";
/// Magic and version.
const START_BYTES: usize = 10;
const HELLO_BYTES: usize = START_BYTES + 41;
/// Size of a welcome, excluding the reason.
const WELCOME_BYTES: usize = START_BYTES + 27;
/// First byte of a TLS record. It is followed by the first byte of the TLS version, 3.
const TLS_ALERT: u8 = 0x15;
const TLS_HANDSHAKE: u8 = 0x16;
const REASON_MAX_BYTES: usize = 1024;

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Messages from another member of the cluster.
    Peer = 1,
    /// Requests from a client.
    Client = 2,
}

/// The dialling side's first frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hello {
    /// Purpose of the connection.
    pub role: Role,
    /// Cluster that the dialler belongs to or expects, or 0 if unknown.
    pub cluster: u128,
    /// Member id of the dialler, or 0 for a client.
    pub sender: u64,
    /// Incarnation of the dialler. A client sends 0, or the members that it wants ([`Hello::wanting`]).
    pub secret: u128,
}

/// Omits the secret.
impl std::fmt::Debug for Hello {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hello")
            .field("role", &self.role)
            .field("cluster", &self.cluster)
            .field("sender", &self.sender)
            .finish_non_exhaustive()
    }
}

/// The listening side's first frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Welcome {
    /// The connection may be used.
    Accepted {
        /// The listener's cluster id, or 0 if it has none yet.
        cluster: u128,
        /// Member id of the listener.
        member: u64,
    },
    /// The connection is rejected, with a one-line reason.
    Refused(String),
}

/// What an accepting welcome carries in place of a reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) revision: u32,
    /// Whether the client may keep spare connections even though it came in through a forwarding port.
    pub(crate) allows_spares: bool,
}

/// Why a first frame could not be read.
#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    /// The peer does not speak this protocol.
    #[error("the peer does not speak Plumeria's protocol; {NO_HTTP}")]
    NotPlumeria,
    /// The peer speaks TLS.
    #[error("the peer speaks TLS, but this process has no certificate; configure TLS on both sides, or on neither")]
    SpeaksTls,
    /// The peer speaks a different protocol version.
    #[error("the peer uses protocol version {theirs}, but this process uses {VERSION}; upgrade the older one")]
    Version {
        /// The peer's version.
        theirs: u16,
    },
    /// The caller is a client that needs a kind of connection that members do not offer.
    #[error("this client is too old for the cluster: upgrade its Plumeria library or lockctl")]
    OutdatedClient,
    /// The frame contains an unknown role or code.
    #[error("the peer sent a malformed handshake message and may not be Plumeria; check the address and port")]
    Malformed,
    /// The connection closed before the frame arrived.
    #[error("the connection closed during the protocol handshake: {0}")]
    Io(#[from] io::Error),
    /// No frame arrived within [`HELLO_TIMEOUT`].
    #[error("the peer did not start the protocol handshake within {}", crate::readable(HELLO_TIMEOUT))]
    Timeout,
}

impl Hello {
    /// Writes the hello and `following` in the same packet.
    pub(crate) async fn write<W: AsyncWrite + Unpin>(&self, to: &mut W, following: &[u8]) -> io::Result<()> {
        let mut frame = Vec::with_capacity(HELLO_BYTES + following.len());
        frame.extend_from_slice(MAGIC);
        frame.extend_from_slice(&VERSION.to_le_bytes());
        frame.push(self.role as u8);
        frame.extend_from_slice(&self.cluster.to_le_bytes());
        frame.extend_from_slice(&self.sender.to_le_bytes());
        frame.extend_from_slice(&self.secret.to_le_bytes());
        frame.extend_from_slice(following);
        to.write_all(&frame).await?;
        to.flush().await
    }

    pub(crate) async fn read<R: AsyncRead + Unpin>(from: &mut R) -> Result<Self, HelloError> {
        let frame: [u8; HELLO_BYTES] = read_frame(from).await?;
        let mut fields = &frame[START_BYTES..];
        let role = fields.get_u8();
        let cluster = fields.get_u128_le();
        let sender = fields.get_u64_le();
        let secret = fields.get_u128_le();
        let role = match (role, sender) {
            (1, _) => Role::Peer,
            (2, 0) => Role::Client,
            // Only clients older than 0.1.2 put a session in the hello.
            (2 | 3, _) => return Err(HelloError::OutdatedClient),
            _ => return Err(HelloError::Malformed),
        };
        Ok(Hello { role, cluster, sender, secret })
    }
}

impl Welcome {
    pub(crate) async fn write<W: AsyncWrite + Unpin>(&self, to: &mut W, allows_spares: bool) -> io::Result<()> {
        let mut offer = REVISION.to_le_bytes().to_vec();
        if allows_spares {
            offer.push(1);
        }
        let (code, cluster, member, mut reason) = match self {
            Welcome::Accepted { cluster, member } => (0u8, *cluster, *member, &offer[..]),
            Welcome::Refused(reason) => (1, 0, 0, reason.as_bytes()),
        };
        reason = &reason[..reason.len().min(REASON_MAX_BYTES)];
        let mut frame = Vec::with_capacity(40 + reason.len());
        frame.extend_from_slice(MAGIC);
        frame.extend_from_slice(&VERSION.to_le_bytes());
        frame.push(code);
        frame.extend_from_slice(&cluster.to_le_bytes());
        frame.extend_from_slice(&member.to_le_bytes());
        frame.extend_from_slice(&(reason.len() as u16).to_le_bytes());
        frame.extend_from_slice(reason);
        to.write_all(&frame).await?;
        to.flush().await
    }

    /// Returns the welcome, and the listener's offer if it accepts.
    pub(crate) async fn read<R: AsyncRead + Unpin>(from: &mut R) -> Result<(Self, Offer), HelloError> {
        let frame: [u8; WELCOME_BYTES] = read_frame(from).await?;
        let mut fields = &frame[START_BYTES..];
        let code = fields.get_u8();
        let cluster = fields.get_u128_le();
        let member = fields.get_u64_le();
        let length = usize::from(fields.get_u16_le());
        if length > REASON_MAX_BYTES {
            return Err(HelloError::Malformed);
        }
        let mut reason = vec![0; length];
        from.read_exact(&mut reason).await?;
        match code {
            0 => {
                let revision = reason.first_chunk().map_or(0, |revision| u32::from_le_bytes(*revision));
                let allows_spares = reason.get(size_of_val(&revision)) == Some(&1);
                Ok((Welcome::Accepted { cluster, member }, Offer { revision, allows_spares }))
            }
            1 => Ok((Welcome::Refused(String::from_utf8_lossy(&reason).into_owned()), Offer::default())),
            _ => Err(HelloError::Malformed),
        }
    }
}

/// Reads the fixed part of a first frame. Fails as soon as the leading bytes are wrong, because another protocol may
/// send fewer bytes and then wait for a response.
async fn read_frame<const BYTES: usize>(from: &mut (impl AsyncRead + Unpin)) -> Result<[u8; BYTES], HelloError> {
    let mut frame = [0; BYTES];
    let mut length = 0;
    while length < BYTES {
        match from.read(&mut frame[length..]).await? {
            0 => return Err(HelloError::Io(io::ErrorKind::UnexpectedEof.into())),
            read => length += read,
        }
        check_start(&frame[..length])?;
    }
    Ok(frame)
}

fn check_start(start: &[u8]) -> Result<(), HelloError> {
    match start {
        [TLS_ALERT | TLS_HANDSHAKE] => Ok(()),
        [TLS_ALERT | TLS_HANDSHAKE, 3, ..] => Err(HelloError::SpeaksTls),
        _ if !start.iter().zip(MAGIC).all(|(byte, expected)| byte == expected) => Err(HelloError::NotPlumeria),
        [_, _, _, _, _, _, _, _, low, high, ..] if u16::from_le_bytes([*low, *high]) != VERSION => {
            Err(HelloError::Version { theirs: u16::from_le_bytes([*low, *high]) })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
    }

    #[test]
    fn a_hello_arrives_as_it_was_sent() {
        runtime().block_on(async {
            let (mut a, mut b) = tokio::io::duplex(256);
            let hello = Hello { role: Role::Peer, cluster: 7 << 100, sender: 42, secret: u128::MAX };
            hello.write(&mut a, &[]).await.expect("written");
            assert_eq!(Hello::read(&mut b).await.expect("read"), hello);
            for welcome in [Welcome::Accepted { cluster: 9, member: 3 }, Welcome::Refused("wrong cluster".into())] {
                for allows_spares in [false, true] {
                    welcome.write(&mut b, allows_spares).await.expect("written");
                    let offer = match welcome {
                        Welcome::Accepted { .. } => Offer { revision: REVISION, allows_spares },
                        Welcome::Refused(_) => Offer::default(),
                    };
                    assert_eq!(Welcome::read(&mut a).await.expect("read"), (welcome.clone(), offer));
                }
            }
        });
    }

    #[test]
    fn a_callback_or_standby_hello_is_treated_as_an_outdated_client() {
        for role in [2, 3] {
            let hello = [&MAGIC[..], &VERSION.to_le_bytes(), &[role], &[0; 16], &[7; 24]].concat();
            let read = runtime().block_on(Hello::read(&mut &hello[..]));
            assert_matches!(read, Err(HelloError::OutdatedClient));
        }
    }

    #[test]
    fn a_wrong_protocol_and_a_wrong_version_give_different_errors() {
        runtime().block_on(async {
            let mut http: &[u8] = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n0123456789012345678901234567890123456789";
            assert_matches!(Hello::read(&mut http).await, Err(HelloError::NotPlumeria));
            let mut old = MAGIC.to_vec();
            old.extend_from_slice(&[9; 43]);
            assert_matches!(Hello::read(&mut &old[..]).await, Err(HelloError::Version { theirs: 0x0909 }));
        });
    }
}
