//! Messages that a member or client shows when it runs into a misconfigured load balancer.

/// Error for a PROXY protocol header. Clients treat errors that contain "TLS" as permanent, so a hint only contains
/// that word if it belongs to a TLS error.
pub const NO_PROXY: &str =
    "the connection began with a PROXY protocol header; disable the PROXY protocol on the load balancer";
/// Hint for a handshake that such a header may have broken.
pub(crate) const PROXY_PROTOCOL_HINT: &str = "if you use a load balancer, disable the PROXY protocol on it";
/// Hint for a response in another protocol.
pub const NO_HTTP: &str = "connect to a member's port (usually 7101, not the metrics port 7111), \
    or have your load balancer forward TCP, not HTTP, to port 7121 (forward-listen)";
/// Hint for a handshake that a load balancer may have terminated.
pub const NO_TERMINATION: &str = "if you use a load balancer, it must not terminate TLS";
/// Hint for a member certificate that the client does not trust.
pub(crate) const WRONG_CA_HINT: &str =
    "check that the client has this cluster's CA, and that load balancers do not terminate TLS";
/// Hint for a connection that closes without a response.
pub const PASS_THROUGH: &str = "if you use a load balancer, it must pass TCP through unchanged";
/// Likely cause when a connection is closed before any response. A client cannot distinguish it from other causes.
pub(crate) const BALANCER_FULL_HINT: &str = "a load balancer may be full or have no healthy member";
/// Hint for a client whose only endpoint redirects it to a primary that it cannot reach.
pub const NO_OWN_PORT: &str =
    "check that the primary is running, or point your load balancer or tunnel at port 7121 (forward-listen)";

/// Header prefixes of PROXY protocol versions 1 and 2.
const PROXY_PREFIXES: [&str; 2] = ["PROXY ", "\r\n\r\n\0\r\n"];
const HTTP_PREFIXES: [&str; 6] = ["GET ", "HEAD ", "POST ", "OPTIONS ", "CONNECT ", "PRI * "];

/// Whether a failed search with these answers, one per address, should show [`NO_OWN_PORT`].
pub fn may_be_own_port<'a>(answers: impl ExactSizeIterator<Item = &'a str>) -> bool {
    answers.len() <= 2 && answers.filter(|answer| answer.starts_with("not the primary (ask ")).count() == 1
}

/// Describes the mistake if a caller's first bytes belong to the PROXY protocol or to HTTP.
pub(crate) fn diagnose_wrong_protocol(start: &[u8]) -> Option<&'static str> {
    let begins_with = |text: &&str| start.starts_with(text.as_bytes());
    if PROXY_PREFIXES.iter().any(begins_with) {
        return Some(NO_PROXY);
    }
    let http = "the peer sent HTTP to a port that does not serve it; send health checks to port 7111 (metrics-listen), \
                and have any load balancer pass TCP through";
    HTTP_PREFIXES.iter().any(begins_with).then_some(http)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_proxy_protocol_and_http_are_diagnosed_as_balancer_mistakes() {
        assert_eq!([b"PROXY TC", b"\r\n\r\n\0\r\nQ"].map(|start| diagnose_wrong_protocol(start)), [Some(NO_PROXY); 2]);
        assert!(diagnose_wrong_protocol(b"GET /rea").is_some_and(|text| text.contains("sent HTTP")));
        assert_eq!([&b"PLUMERIA"[..], b"P", b"\x16\x03\x01", b""].map(diagnose_wrong_protocol), [None; 4]);
    }
}
