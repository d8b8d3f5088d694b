//! The service-independent layer that all Plumeria connections share: addresses ([`Endpoint`]), the first frames
//! ([`Hello`], [`Welcome`]), TLS ([`Tls`]), and message encoding ([`transport`]). [`route::Route`] finds the primary,
//! and [`status::MemberStatus`] describes a member.
//!
//! A server accepts both messages from other members and client requests on a single port, and tells them apart by the
//! [`Role`] in the first frame. A member never dials a client, so a firewall or NAT cannot block a revoke.
//!
//! The hello is exchanged before tarpc gets the socket, because tarpc silently closes a connection on the first frame
//! that it cannot decode. The hello compares version, cluster and member, so that an error can say what differs.
//!
//! After the welcome, each frame consists of a length (32 bits, big endian) and one message in the documented
//! [postcard](https://postcard.jamesmunns.com/wire-format) format. A frame larger than [`MAX_FRAME_BYTES`] closes the
//! connection. Message enums are append-only, because a variant's number is its position and the two ends may have
//! different revisions ([`REVISION`]).
//!
//! With [`Tls`], a port accepts only TLS. Both sides present their certificates before the hello, and the listener
//! checks that the caller's certificate matches its hello ([`Connection::has_certificate_for`]).
//!
//! # Limits
//!
//! - Without [`Tls`], connections are neither encrypted nor authenticated. Use them on loopback or
//!   in a trusted network.
//! - Certificates are checked when a connection is made. An open connection may outlive its
//!   certificate, and there are no revocation lists.
//! - Both ends must use the same [`VERSION`], and the listener's revision must be at least [`REVISION_MIN`].
//! - A listener waits [`HELLO_TIMEOUT`] for each message of the TLS handshake, so round trips must
//!   be shorter.

#[cfg(not(unix))]
compile_error!("Plumeria needs Linux or macOS. On Windows, use WSL, the Go or Java library, or the HTTP API.");

pub mod balancer;
mod client_settings;
mod codec;
mod connection;
pub mod credentials;
mod descriptors;
mod dial;
mod endpoint;
mod fork_gate;
pub mod forwarding;
mod handshake;
mod handshake_queue;
mod hello;
pub mod input;
mod listener;
mod pem;
mod per_process;
mod read_share;
mod readable;
mod resolver;
pub mod route;
pub mod secret;
pub mod status;
mod tls;
mod wanted;

pub use client_settings::ClientSettings;
pub use codec::{MAX_FRAME_BYTES, Postcard, Transport, add_frame, innermost, messages, transport, transport_after};
pub use connection::Connection;
pub use dial::{DialError, dial, dial_with_handshake_limit};
pub use endpoint::{Endpoint, EndpointError};
pub use handshake::ENDED as HANDSHAKE_ENDED;
pub use handshake_queue::HandshakeQueue;
pub use hello::{HELLO_TIMEOUT, Hello, HelloError, REVISION, REVISION_MIN, Role, VERSION, Welcome};
pub use listener::Listener;
pub use read_share::ReadShare;
pub use readable::readable;
pub use tls::{Expected, Tls, TlsError, TlsFiles, any_member_name, member_name, read_identity};
pub use tls::{Pem, TlsSource, check_issued, crypto_provider};
pub use wanted::Wanted;
