//! The common part of all Plumeria connections, below any service: addresses ([`Endpoint`]), the
//! first frames ([`Hello`], [`Welcome`]), TLS ([`Tls`]), and the encoding of messages
//! ([`transport`]). [`route::Route`] finds the primary, and [`status::MemberStatus`] describes a
//! member.
//!
//! One port of a server accepts messages from other members and requests of clients. The [`Role`] in
//! the first frame tells them apart. A member never dials a client, so a firewall or NAT cannot block
//! a revoke.
//!
//! The hello comes before tarpc gets the socket, because tarpc closes a connection silently at the
//! first frame that it cannot decode. Version, cluster and member are compared in the hello, so
//! that an error can name the difference.
//!
//! After the welcome, each frame has a length (32 bits, big endian) and one message in the
//! documented format of [postcard](https://postcard.jamesmunns.com/wire-format). A frame above
//! [`MAX_FRAME_BYTES`] ends the connection. Message enums are append-only: the number of a variant
//! is its position, and the two ends may have different revisions ([`REVISION`]).
//!
//! With [`Tls`], a port accepts only TLS. Both sides show their certificates before the hello. The
//! listener checks whether the certificate fits the hello ([`Connection::has_certificate_for`]).
//!
//! # Limits
//!
//! - Without [`Tls`], connections are neither encrypted nor authenticated. Use them on loopback or
//!   in a trusted network.
//! - Certificates are checked when a connection is made. An open connection may outlive its
//!   certificate, and there are no revocation lists.
//! - Both ends must have the same [`VERSION`], and the listener at least [`REVISION_MIN`].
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
mod look_up;
mod pem;
mod per_process;
mod read_share;
mod readable;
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
