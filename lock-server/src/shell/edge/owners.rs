//! Which client a session belongs to, if clients have certificates.
//!
//! A session's number is not secret, because `lockctl` and the log show it. Its nonce is secret.
//! The client chose it when it opened the session. Apart from the client, only the members know it,
//! because it is part of the replicated state.
//!
//! The *session owner* is the certificate that has opened a session.
//!
//! # The rule
//!
//! With TLS, a member executes a request for a session only if the connection's certificate has the
//! DNS names and URIs that are bound to the session. A connection binds its names to a session by proving
//! the nonce: it has opened or attached the session.
//!
//! # Why it is safe
//!
//! - Another client of the same CA does not know the nonce, so it cannot bind its names.
//! - A new primary starts without bindings, and refuses requests until the client has proved the
//!   nonce. A client attaches its sessions before it sends a request to a new primary, so it does not
//!   notice this.
//! - A request for a session that has ended passes. Session numbers are not reused, so the op can
//!   only answer that the session is gone. A request for a number that no session has had yet is
//!   refused: it could be executed after the session is opened.
//! - A renewed certificate has the same names. If the names change, the client's next
//!   connection binds the new ones, and requests with the old certificate are refused.
//! - Bindings are not replicated. Members with and without this rule execute the same ops, so a
//!   rolling upgrade works. The rule holds while the primary is a member that has it.
//!
//! # Limits
//!
//! - Without TLS there are no certificates, and any client can use any session.
//! - Clients whose certificates have the same names count as one client, and so do all clients
//!   without any.
//! - A client that may take a backup can read all nonces.

use std::sync::Arc;

/// The DNS names and URIs in a client's certificate, normalized and sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateNames(Arc<[String]>);

impl CertificateNames {
    pub(super) fn new(names: &[String]) -> Self {
        let mut names: Vec<String> = names.iter().map(|name| normalized(name)).collect();
        names.sort_unstable();
        names.dedup();
        CertificateNames(names.into())
    }

    pub(super) fn all(&self) -> &[String] {
        &self.0
    }
}

pub(super) fn is_uri(name: &str) -> bool {
    name.contains(':')
}

/// Turns a DNS name into lower case. URIs are case-sensitive.
pub(super) fn normalized(name: &str) -> String {
    if is_uri(name) { name.to_owned() } else { name.to_ascii_lowercase() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_and_the_case_of_names_do_not_matter() {
        let names = |names: &[&str]| CertificateNames::new(&names.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(names(&["b.example", "A.example", "b.example"]), names(&["a.example", "B.example"]));
        assert_ne!(names(&["a.example"]), names(&["a.example", "b.example"]));
    }
}
