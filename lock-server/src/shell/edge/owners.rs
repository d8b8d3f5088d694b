//! Tracks which client a session belongs to, if clients have certificates.
//!
//! A session's number is not secret, because `lockctl` and the log show it, but its nonce is. The client chose the
//! nonce when it opened the session, and apart from the client only the members know it, as part of the replicated
//! state.
//!
//! The *session owner* is the certificate that opened a session.
//!
//! # The rule
//!
//! With TLS, a member only executes a request for a session if the connection's certificate has the DNS names and URIs
//! that are bound to the session. A connection binds its names to a session by presenting the nonce, when it opens or
//! attaches the session.
//!
//! # Why it is safe
//!
//! - Another client of the same CA does not know the nonce, so it cannot bind its names.
//! - A new primary starts without bindings, and rejects requests until the client has presented the nonce. A client
//!   never notices this, because it attaches its sessions before sending requests to a new primary.
//! - A request for a session that has ended is let through. Session numbers are never reused, so the op can only answer
//!   that the session is gone. A request for a number that no session has had yet is rejected, because it could be
//!   executed after that session is opened.
//! - A renewed certificate has the same names. If the names change, the client's next connection binds the new ones,
//!   and requests with the old certificate are rejected.
//! - Bindings are not replicated. Members with and without this rule execute the same ops, so a rolling upgrade works.
//!   The rule applies while the primary is a member that implements it.
//!
//! # Limits
//!
//! - Without TLS there are no certificates, and any client can use any session.
//! - Clients whose certificates have the same names count as one client, as do all clients without any names.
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

/// Lowercases a DNS name. URIs are case-sensitive.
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
