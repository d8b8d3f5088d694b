//! What a program asks for, and how long it waits.

use std::time::Duration;

use lock_client::{AcquireError, LOCK_SET_MAX, LockName, Mode};

use crate::engine::{Error, ErrorKind};

/// What a program asks for.
#[derive(Clone, Debug)]
pub struct Request {
    /// At least one lock. Several locks are acquired in one step.
    pub locks: Vec<(LockName, Mode)>,
    /// Whether the session keeps the locks cached after their use.
    pub cache: bool,
    /// Longest use of the locks.
    pub max_hold: Option<Duration>,
}

impl Request {
    /// Checks the name of a lock.
    ///
    /// # Errors
    /// The name is not valid.
    pub fn lock(name: &str, is_shared: bool) -> Result<(LockName, Mode), Error> {
        Ok((LockName::new(name).map_err(Error::invalid)?, if is_shared { Mode::Shared } else { Mode::Exclusive }))
    }

    /// Orders the locks of a set by name. A name that occurs twice keeps its stronger mode.
    ///
    /// # Errors
    /// A name is not valid, or the set is empty or too large.
    pub fn set(names: &[(String, bool)]) -> Result<Vec<(LockName, Mode)>, Error> {
        let locks = names.iter().map(|(name, is_shared)| Request::lock(name, *is_shared));
        let mut locks = locks.collect::<Result<Vec<_>, _>>()?;
        locks.sort_by_key(|(name, mode)| (name.clone(), *mode == Mode::Shared));
        locks.dedup_by(|later, earlier| later.0 == earlier.0);
        match locks.len() {
            1..=LOCK_SET_MAX => Ok(locks),
            count => Err(Error::invalid(format!("a set has 1 to {LOCK_SET_MAX} locks, not {count}"))),
        }
    }

    /// Begins the message of an error with the names of the locks.
    pub(crate) fn named(&self, error: Error) -> Error {
        match self.locks.as_slice() {
            [] => error,
            [(name, _)] => error.about(name),
            [(first, _), rest @ ..] => Error::new(error.kind, format!("'{first}' and {} more: {error}", rest.len())),
        }
    }
}

/// How long an acquire waits for a lock that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until the lock is granted.
    Unlimited,
    /// At most this time, including the search for a primary.
    AtMost(Duration),
    /// Only until it is known that the lock is in use. This is possible for a single lock only.
    Try,
}

impl Wait {
    /// No timeout means no limit, and a timeout of 0 is a try.
    pub fn of(timeout: Option<Duration>) -> Self {
        timeout.map_or(Wait::Unlimited, |limit| if limit.is_zero() { Wait::Try } else { Wait::AtMost(limit) })
    }

    /// Converts the error of one attempt. A timeout names the whole wait, which can span sessions.
    pub(crate) fn error(self, error: AcquireError) -> Error {
        match (error, self) {
            (AcquireError::Timeout { reason, .. }, Wait::AtMost(waited)) => {
                AcquireError::Timeout { waited, reason }.into()
            }
            (error @ AcquireError::Timeout { .. }, Wait::Try) => Error::new(ErrorKind::Unavailable, error),
            (error, _) => error.into(),
        }
    }
}
