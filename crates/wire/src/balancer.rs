//! What a member or client says if it meets the bytes of a load balancer that has a wrong configuration.

/// Error for a header of the PROXY protocol. A client treats errors with the word "TLS" as permanent, so a remedy has
/// that word only if its error is one of TLS.
pub const NO_PROXY: &str =
    "the connection began with a PROXY protocol header; disable the PROXY protocol on the load balancer";
/// Remedy for a handshake that such a header may have broken.
pub(crate) const MAYBE_PROXY: &str = "if you use a load balancer, disable the PROXY protocol on it";
/// Remedy for an answer in another protocol.
pub const NO_HTTP: &str = "connect to a member's port (usually 7101, not the metrics port 7111), \
    or have your load balancer forward TCP, not HTTP, to port 7121 (forward-listen)";
/// Remedy for a handshake that may have been made with a load balancer.
pub const NO_TERMINATION: &str = "if you use a load balancer, it must not terminate TLS";
/// Remedy for a member's certificate that the client does not trust.
pub(crate) const OTHER_CA: &str =
    "check that the client has this cluster's CA, and that load balancers do not terminate TLS";
/// Remedy for a connection that ends without an answer.
pub const PASS_THROUGH: &str = "if you use a load balancer, it must pass TCP through unchanged";
/// Likely cause of a connection that is closed before any answer. A client cannot tell it from other causes.
pub(crate) const NO_ROOM: &str = "a load balancer may be full or have no healthy member";
/// Remedy for a client whose only address names a primary that it cannot reach.
pub const NO_OWN_PORT: &str =
    "check that the primary is running, or point your load balancer or tunnel at port 7121 (forward-listen)";

/// Starts of the versions 1 and 2.
const PROXY_STARTS: [&str; 2] = ["PROXY ", "\r\n\r\n\0\r\n"];
const HTTP_STARTS: [&str; 6] = ["GET ", "HEAD ", "POST ", "OPTIONS ", "CONNECT ", "PRI * "];

/// Whether a failed search with these answers, one for each address, needs [`NO_OWN_PORT`].
pub fn may_be_own_port<'a>(answers: impl ExactSizeIterator<Item = &'a str>) -> bool {
    answers.len() <= 2 && answers.filter(|answer| answer.starts_with("not the primary (ask ")).count() == 1
}

/// Describes the mistake if a caller's first bytes belong to the PROXY protocol or to HTTP.
pub(crate) fn mistake_in(start: &[u8]) -> Option<&'static str> {
    let begins_with = |text: &&str| start.starts_with(text.as_bytes());
    if PROXY_STARTS.iter().any(begins_with) {
        return Some(NO_PROXY);
    }
    let http = "the peer sent HTTP to a port that does not serve it; send health checks to port 7111 (metrics-listen), \
                and have any load balancer pass TCP through";
    HTTP_STARTS.iter().any(begins_with).then_some(http)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_proxy_protocol_and_http_are_mistakes_of_a_balancer() {
        assert_eq!([b"PROXY TC", b"\r\n\r\n\0\r\nQ"].map(|start| mistake_in(start)), [Some(NO_PROXY); 2]);
        assert!(mistake_in(b"GET /rea").is_some_and(|text| text.contains("sent HTTP")));
        assert_eq!([&b"PLUMERIA"[..], b"P", b"\x16\x03\x01", b""].map(mistake_in), [None; 4]);
    }
}
