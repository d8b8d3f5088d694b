//! Both sides of the TLS handshake, and readable messages for its errors.
//!
//! Whichever side rejects the other sends a TLS alert with the reason. It then keeps reading for a moment, because
//! closing a socket with unread bytes resets the connection, and the reset can overtake the alert.
//!
//! A client waits for its turn in a [`HandshakeQueue`] before the member does any cryptography for it.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use rustls::{AlertDescription, CertificateError, Error, ExtendedKeyPurpose, InvalidMessage, PeerIncompatible};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use crate::balancer::{BALANCER_FULL_HINT, NO_HTTP, NO_TERMINATION, PROXY_PROTOCOL_HINT, WRONG_CA_HINT};
use crate::connection::Socket;
use crate::fork_gate::without_fork;
use crate::tls::{Expected, Tls, is_member_name, signatures};
use crate::{DialError, HELLO_TIMEOUT, HandshakeQueue, Wanted, readable};

/// Prefix of the error for a connection that closed without a TLS alert.
pub const ENDED: &str = "the connection closed during the TLS handshake";
/// How long to keep reading from a rejected connection.
const LINGER: Duration = Duration::from_millis(500);
const LINGER_MAX_BYTES: u64 = 64 << 10;

/// Performs the listening side of the handshake. A client first waits for its turn in the queue. Returns `None` if the
/// client disconnects after its first message, and otherwise fails with a one-line message about the caller.
pub(crate) async fn accept(
    tls: &Tls,
    socket: Socket,
    queue: Option<&HandshakeQueue>,
) -> Result<Option<TlsStream<Socket>>, String> {
    let too_late = |_| format!("the peer did not complete the TLS handshake within {}", readable(HELLO_TIMEOUT));

    // The caller's first message contains the server name, which shows whether the caller is a member.
    let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), socket);
    let start = match timeout(HELLO_TIMEOUT, &mut acceptor).await.map_err(too_late)? {
        Ok(start) => start,
        Err(error) => return Err(reject(&error, acceptor.take_io()).await),
    };

    // Members do not wait behind clients. A client that poses as a member only skips the queue, not any of the
    // handshake's checks.
    let is_member = start.client_hello().server_name().is_some_and(is_member_name);
    let queue = if is_member { None } else { queue };
    // A client counts as waiting until its handshake finishes, because its own host may be short of CPU time.
    let waiting = queue.map(HandshakeQueue::arrive);
    if let Some(waiting) = &waiting
        && !waiting.wait_for_turn(|| start.io.has_ended()).await
    {
        return Ok(None);
    }

    // Restart the timeout, so that time spent in the queue does not count.
    let result = timeout(HELLO_TIMEOUT, start.into_stream(tls.configs().server).into_fallible()).await;
    drop(waiting);
    match result.map_err(too_late)? {
        Ok(stream) => Ok(Some(stream.into())),
        // The caller speaks TLS and neither side rejected the other, so it simply gave up.
        Err((error, _)) if tls_error(&error).is_none() => Ok(None),
        Err((error, socket)) => Err(reject(&error, Some(socket)).await),
    }
}

/// Gives the alert time to arrive, and returns the reason.
async fn reject(error: &io::Error, socket: Option<Socket>) -> String {
    if let Some(socket) = socket {
        linger(socket).await;
    }
    let Some(error) = tls_error(error) else { return ENDED.to_owned() };
    let reason = describe_handshake_error(error, "the peer");
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) | Error::NoCertificatesPresented => {
            format!("{reason}; give it credentials for this cluster ({NO_TERMINATION})")
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            format!("{reason}; give the peer a certificate from this cluster's CA, or add its CA to tls-ca")
        }
        _ => reason,
    }
}

/// Closes a rejected connection, after giving the refusal time to arrive.
pub(crate) async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let rest = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_MAX_BYTES), &mut tokio::io::sink()).await
    };
    drop(timeout(LINGER, rest).await);
}

/// Performs the dialling side of the handshake.
pub(crate) async fn connect(
    tls: &Tls,
    expected: Expected,
    wanted: Option<Wanted>,
    socket: Socket,
) -> Result<TlsStream<Socket>, DialError> {
    tls.refresh();
    let name = tls.expected_name(expected).map_err(|error| DialError::Tls(error.to_string()))?;
    let mut client = tls.configs().client;
    if let Some(wanted) = wanted {
        Arc::make_mut(&mut client).alpn_protocols = vec![wanted.protocol()];
    }
    let mut handshake = without_fork(|| TlsConnector::from(client).connect(name, socket).into_fallible());
    let (error, socket) = match poll_fn(|context| without_fork(|| handshake.poll_unpin(context))).await {
        Ok(stream) => return Ok(stream.into()),
        Err(failure) => failure,
    };
    let Some(error) = tls_error(&error) else {
        let causes = match expected {
            Expected::AnyMember => format!("{BALANCER_FULL_HINT}, or the member may be stopping or may not use TLS"),
            Expected::Member(_) => "the member may be stopping or may not use TLS".to_owned(),
        };
        return Err(DialError::HandshakeEnded(format!("{ENDED}: {causes}")));
    };
    let problem = describe_handshake_error(error, "the server");
    match error {
        Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            return Err(DialError::Refused(
                "the member declined a spare connection, because it is full or not the requested one".into(),
            ));
        }
        Error::AlertReceived(_) => {}
        // Linger in a separate task, so that the dial's timeout cannot hide the reason.
        _ => drop(tokio::spawn(linger(socket))),
    }
    if let Some((found, configured)) = other_cluster(error) {
        return Err(DialError::Tls(format!(
            "the server's certificate is for the cluster '{found}', but the configured cluster name is '{configured}'"
        )));
    }
    // Only a caller that accepts any member could be dialling a load balancer.
    if expected == Expected::AnyMember
        && let Some(remedy) = balancer_hint(error)
    {
        return Err(DialError::Tls(format!("{problem}; {remedy}")));
    }
    Err(DialError::Tls(problem))
}

/// If a member of another cluster answered, returns the cluster in its certificate and the expected one.
fn other_cluster(error: &Error) -> Option<(String, String)> {
    let Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }) = error else {
        return None;
    };
    let found = presented.iter().find_map(|name| plain_name(name).strip_prefix("member."))?;
    let expected = expected.to_str();
    let (_, configured) = expected.split_once('.')?;
    (!found.eq_ignore_ascii_case(configured)).then(|| (found.to_owned(), configured.to_owned()))
}

/// The library formats each name like `DnsName("a")`.
fn plain_name(name: &str) -> &str {
    name.split('"').nth(1).unwrap_or(name)
}

/// Returns a hint if a load balancer could have caused this failure of a client's handshake.
fn balancer_hint(error: &Error) -> Option<&'static str> {
    use CertificateError::{ExpiredContext, NotValidYetContext};
    match error {
        // A member without TLS does not answer at all.
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(NO_HTTP),
        // The member read other bytes ahead of the client's.
        Error::AlertReceived(AlertDescription::DecodeError) => Some(PROXY_PROTOCOL_HINT),
        Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => None,
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            Some(WRONG_CA_HINT)
        }
        // The member rejected the client's certificate, and that error has its own hint.
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::CertificateExpired) => None,
        _ => Some(NO_TERMINATION),
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns the peer's certificate.
pub(crate) fn peer_certificate<S>(stream: &TlsStream<S>) -> Option<CertificateDer<'static>> {
    stream.get_ref().1.peer_certificates()?.first().map(|certificate| certificate.clone().into_owned())
}

/// Describes an error on a dialled TLS stream, or returns `None` if TLS did not cause it.
pub(crate) fn tls_reason(error: &io::Error) -> Option<String> {
    tls_error(error).map(|error| describe_handshake_error(error, "the server"))
}

/// Describes a failed handshake in one line. `peer` is what to call the other end, such as "the server".
fn describe_handshake_error(error: &Error, peer: &str) -> String {
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => format!("{peer} does not speak TLS"),
        Error::NoCertificatesPresented => format!("{peer} presented no certificate"),
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            format!("{peer} does not support the type of our key; use a P-384 key, or upgrade {peer}")
        }
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => format!("{peer} requires a certificate"),
            AlertDescription::UnknownCA | AlertDescription::DecryptError => format!(
                "{peer} rejected our certificate because it does not trust the CA that issued it; use certificates \
                 from the same CA on both sides"
            ),
            AlertDescription::CertificateExpired => {
                format!("{peer} rejected our certificate as expired; renew it, or correct the clock on that host")
            }
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRevoked => format!(
                "{peer} rejected our certificate (TLS alert {alert:?}); check that both sides use the same CA and \
                 cluster name, and check the certificate's extended key usage"
            ),
            // The caller adds the load balancer hint.
            AlertDescription::DecodeError => format!("{peer} could not decode the TLS handshake"),
            other => format!("{peer} aborted the TLS handshake (alert {other:?}); see its log for the reason"),
        },
        other => describe_tls_error(other, &format!("{peer}'s certificate")),
    }
}

/// Describes an error in one line. `whose` says which certificate was checked.
pub(crate) fn describe_tls_error(error: &Error, whose: &str) -> String {
    match error {
        Error::InvalidCertificate(problem) => describe_certificate_error(problem, whose),
        other => format!("TLS error: {other}"),
    }
}

fn describe_certificate_error(problem: &CertificateError, whose: &str) -> String {
    match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("{whose} is not from a trusted CA")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!("{whose} has expired; renew it")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!("{whose} is not valid yet; check the clocks")
        }
        CertificateError::InvalidPurposeContext { required, presented } => {
            let presented: Vec<_> = presented.iter().map(describe_purpose).collect();
            let presented =
                if presented.is_empty() { "nothing".into() } else { format!("only {}", presented.join(" and ")) };
            let required = describe_purpose(required);
            format!(
                "{whose} is not valid for {required}, because its extended key usage allows {presented}; reissue it \
                 with {required} enabled"
            )
        }
        CertificateError::InvalidPurpose => {
            format!("{whose} is not valid for this purpose; check its extended key usage")
        }
        CertificateError::NotValidForName => format!("{whose} does not belong to the expected member"),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<_> = presented.iter().map(|name| plain_name(name)).collect();
            let names = if names.is_empty() { "no DNS name".into() } else { names.join(" and ") };
            format!("{whose} is for {names}, not for {}", expected.to_str())
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. } => {
            format!("{whose} {}", signatures::unsupported_algorithm(signature_algorithm_id))
        }
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("{whose} {}", signatures::unsupported_key())
        }
        CertificateError::BadEncoding => format!("{whose} is damaged; replace it with a fresh copy"),
        CertificateError::Other(other) if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) => {
            format!("{whose} is a CA certificate; use one that the CA has issued")
        }
        other => format!("{whose} is not valid: {other}"),
    }
}

fn describe_purpose(purpose: &ExtendedKeyPurpose) -> String {
    match purpose {
        ExtendedKeyPurpose::ClientAuth => "client authentication".into(),
        ExtendedKeyPurpose::ServerAuth => "server authentication".into(),
        ExtendedKeyPurpose::Other(numbers) => numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join("."),
    }
}
