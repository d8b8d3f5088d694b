//! Former names, for programs that were written for an earlier version.

use std::time::Duration;

use crate::Connection;

impl Connection {
    /// See [`Connection::has_certificate_for`].
    #[deprecated = "use has_certificate_for"]
    pub fn bears(&self, name: &str) -> bool {
        self.has_certificate_for(name)
    }

    /// See [`Connection::with_stall_limit`].
    #[must_use]
    #[deprecated = "use with_stall_limit"]
    pub fn with_patience(self, limit: Duration) -> Self {
        self.with_stall_limit(limit)
    }
}
