//! Decides from their headers which HTTP requests to accept.
//!
//! - **Web pages cannot use the API.** A browser sends the `Origin` header with every cross-site request that could
//!   change something. A page can also make its own host name resolve to this host (DNS rebinding), in which case the
//!   `Host` header contains that name. The service rejects both kinds of request.
//! - **No caller gets more access than it could get from the cluster directly.** Every request therefore needs the
//!   token if other hosts can reach the service, even through a proxy, or if the service lends its client certificate
//!   on a TCP port without trusting all local processes. Otherwise, only operator commands need the token.
//!
//! The *access token* is the HTTP service's password. In other crates, "token" on its own always means a fencing token.

use core::net::IpAddr;

use subtle::ConstantTimeEq;

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// Its headers show that it was sent by a web page on another site.
    CrossSite(&'static str),
    /// It needs the token.
    NoToken,
    /// It needs a token, but the service has none configured.
    TokenUnset,
}

/// How the service is protected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Protection {
    /// Whether every API request needs the token.
    pub(crate) always_needs_token: bool,
}

/// The headers that are checked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Headers<'a> {
    pub(crate) host: Option<&'a str>,
    pub(crate) origin: Option<&'a str>,
    pub(crate) authorization: Option<&'a str>,
}

impl Protection {
    /// Checks a request. `needs_token` is set for operator commands, and `token` returns the contents of the token
    /// file.
    pub(crate) fn check(
        self,
        headers: Headers<'_>,
        needs_token: bool,
        token: impl FnOnce() -> Option<String>,
    ) -> Result<(), Rejection> {
        let host = headers.host.unwrap_or_default();
        // If every request needs the token, a page on another site cannot use the API under any host name, because it
        // does not know the token.
        if !self.always_needs_token && !is_this_host(host) {
            return Err(Rejection::CrossSite(
                "the Host header must be localhost or a loopback address; behind a proxy, start the service with \
                 --require-token",
            ));
        }
        if let Some(origin) = headers.origin
            && origin.split_once("://").map(|(_, host)| host) != Some(host)
        {
            return Err(Rejection::CrossSite(
                "requests from other websites are not allowed; behind a proxy, forward the Host header",
            ));
        }
        if !self.always_needs_token && !needs_token {
            return Ok(());
        }
        let token = token().ok_or(Rejection::TokenUnset)?;
        let given = headers.authorization.and_then(|value| value.split_once(' '));
        // The scheme name is case-insensitive (RFC 9110, section 11.1).
        let given = given.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer")).map_or("", |(_, token)| token);
        let is_right: bool = given.trim().as_bytes().ct_eq(token.as_bytes()).into();
        if is_right { Ok(()) } else { Err(Rejection::NoToken) }
    }
}

/// Whether an address or a `Host` header refers to this host, on any port.
pub(crate) fn is_this_host(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const LOCAL: Headers<'_> = Headers { host: Some("localhost:7180"), origin: None, authorization: None };

    fn check(always: bool, headers: Headers<'_>, needs_token: bool) -> Result<(), Rejection> {
        Protection { always_needs_token: always }.check(headers, needs_token, || Some("secret".to_owned()))
    }

    #[test]
    fn a_web_page_of_another_site_cannot_use_the_api() {
        for host in ["localhost:7180", "127.0.0.1:7180", "[::1]:7180", "LOCALHOST"] {
            assert_eq!(check(false, Headers { host: Some(host), ..LOCAL }, false), Ok(()), "{host}");
        }
        for host in [None, Some("evil.example:7180"), Some("10.0.0.1"), Some("127.0.0.1.evil.example"), Some("")] {
            assert_matches!(check(false, Headers { host, ..LOCAL }, false), Err(Rejection::CrossSite(_)), "{host:?}");
        }
        for (origin, is_allowed) in [
            ("http://localhost:7180", true),
            ("http://localhost:8080", false),
            ("https://evil.example", false),
            ("null", false),
        ] {
            let checked = check(false, Headers { origin: Some(origin), ..LOCAL }, false);
            assert_eq!(checked.is_ok(), is_allowed, "{origin}");
        }
    }

    #[test]
    fn operator_commands_need_the_token_and_on_a_non_local_address_all_requests_do() {
        let with = |authorization| Headers { authorization: Some(authorization), ..LOCAL };
        assert_eq!(check(false, LOCAL, true), Err(Rejection::NoToken));
        assert_eq!(check(false, with("Bearer secreT"), true), Err(Rejection::NoToken));
        assert_eq!(check(false, with("Bearer secret"), true), Ok(()));
        let remote = Headers { host: Some("locks.example"), ..with("Bearer secret") };
        assert_eq!(check(true, remote, false), Ok(()));
        assert_eq!(check(true, LOCAL, false), Err(Rejection::NoToken));
        assert_eq!(check(false, with("bearer  secret"), true), Ok(()));
        assert_eq!(check(false, with("Basic secret"), true), Err(Rejection::NoToken));
        assert_eq!(
            Protection { always_needs_token: false }.check(with("Bearer "), true, || None),
            Err(Rejection::TokenUnset)
        );
    }
}
