//! Failures of a scenario, and whether the servers are to blame.

use std::fmt;

use lock_client::{AcquireError, CloseError, ConnectError, QueryError};

use super::cluster::last_words;

/// Why a scenario, or a test of locks, did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Something wrong happened, or something required did not happen before a generous deadline.
    Wrong(String),
    /// Something that a healthy cluster does only if the machine stood still for a while, such as
    /// an unexpected view change or an expired session. The test fails, too.
    Disturbed(String),
}

/// The result of anything in the lab.
pub type Checked<T> = Result<T, Failure>;

/// Runs a test on a single-threaded runtime.
///
/// # Panics
/// The test failed. The message contains the ends of the members' logs.
pub fn run_test<T>(test: impl Future<Output = Checked<T>>) -> T {
    let _turn = super::Turn::wait();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(test).unwrap_or_else(|failure| panic!("{failure}\n{}", last_words()))
}

/// An error of the servers.
pub fn wrong<T>(text: impl Into<String>) -> Checked<T> {
    Err(Failure::Wrong(text.into()))
}

/// A failure that a standstill of the machine can explain.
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
