//! Scenario failures, and whether the servers are to blame.

use std::fmt;

use lock_client::{AcquireError, CloseError, ConnectError, QueryError};

use super::cluster::log_tail;

/// Why a scenario or lock test failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Something incorrect happened, or something required did not happen within a generous deadline.
    Wrong(String),
    /// Something that a healthy cluster only does if the machine stalls for a while, such as an unexpected view change
    /// or an expired session. This still fails the test.
    Disturbed(String),
}

/// The result type used throughout the lab.
pub type Checked<T> = Result<T, Failure>;

/// Runs a test on a single-threaded runtime.
///
/// # Panics
/// Panics if the test fails. The message includes the tails of the members' logs.
pub fn run_test<T>(test: impl Future<Output = Checked<T>>) -> T {
    let _turn = super::Turn::wait();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(test).unwrap_or_else(|failure| panic!("{failure}\n{}", log_tail()))
}

/// A failure caused by the servers.
pub fn wrong<T>(text: impl Into<String>) -> Checked<T> {
    Err(Failure::Wrong(text.into()))
}

/// A failure that a machine stall could explain.
pub(crate) fn disturbed<T>(text: impl Into<String>) -> Checked<T> {
    Err(Failure::Disturbed(text.into()))
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Wrong(text) => write!(f, "WRONG: {text}"),
            Failure::Disturbed(text) => write!(f, "not as expected: {text}"),
        }
    }
}

impl From<AcquireError> for Failure {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::SessionLost => Failure::Disturbed(error.to_string()),
            other => Failure::Wrong(other.to_string()),
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Failure::Wrong(error.to_string())
    }
}

impl From<CloseError> for Failure {
    fn from(error: CloseError) -> Self {
        Failure::Wrong(format!("a session was not closed: {error}"))
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        Failure::Wrong(error.to_string())
    }
}

impl From<nvm_log::Error> for Failure {
    fn from(error: nvm_log::Error) -> Self {
        Failure::Wrong(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Failure::Wrong(format!("the system: {error}"))
    }
}
