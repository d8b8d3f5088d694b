//! What an application asks for, and how long it waits.

use std::time::{Duration, Instant};

use lock_client::{
    AcquireError, LOCK_SET_MAX, LockName, LockSetError, Mode, OUTAGE_GRACE_MAX, OUTAGE_GRACE_MIN, OutageLimit,
    PermitError, TRANSFER_MAX, Ticket, Wait, out_of_range,
};

use super::{Error, ErrorKind};

/// What an application asks for.
#[derive(Clone, Debug)]
pub struct Request {
    /// At least one lock. Multiple locks are acquired atomically.
    pub locks: Vec<(LockName, Mode)>,
    /// Whether the session keeps the locks cached after they are released. `None` leaves the choice to the client.
    pub cache: Option<bool>,
    /// The maximum hold time for the locks.
    pub max_hold: Option<Duration>,
}

impl Request {
    /// Validates a lock name.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn lock(name: &str, is_shared: bool) -> Result<(LockName, Mode), Error> {
        Ok((LockName::new(name).map_err(Error::invalid)?, if is_shared { Mode::Shared } else { Mode::Exclusive }))
    }

    /// Sorts the locks of a set by name. A duplicate name keeps its stronger mode.
    ///
    /// # Errors
    /// Fails if a name is invalid, or if the set is empty or too large.
    pub fn set(names: &[(String, bool)]) -> Result<Vec<(LockName, Mode)>, Error> {
        let locks = names.iter().map(|(name, is_shared)| Request::lock(name, *is_shared));
        let mut locks = locks.collect::<Result<Vec<_>, _>>()?;
        locks.sort_by_key(|(name, mode)| (name.clone(), *mode == Mode::Shared));
        locks.dedup_by(|later, earlier| later.0 == earlier.0);
        match locks.len() {
            0 => Err(Error::invalid(LockSetError::Empty)),
            1..=LOCK_SET_MAX => Ok(locks),
            count => Err(Error::invalid(LockSetError::TooMany(count))),
        }
    }

    /// Checks that a ticket belongs to the request's only lock.
    ///
    /// # Errors
    /// Fails if it does not, or if the lock is shared.
    #[doc(hidden)]
    pub fn check_ticket(&self, ticket: &Ticket) -> Result<(), Error> {
        let problem = match self.locks.as_slice() {
            [(name, Mode::Exclusive)] if name == ticket.name() => return Ok(()),
            [(_, Mode::Exclusive)] => {
                format!("the ticket is for another lock, '{}'; request that lock instead", ticket.name())
            }
            _ => "a ticket can only be used with a single exclusive lock".to_owned(),
        };
        Err(self.with_lock_names(Error::invalid(problem)))
    }

    /// Prefixes an error's message with the lock names.
    pub(crate) fn with_lock_names(&self, error: Error) -> Error {
        match self.locks.split_first() {
            Some(((first, _), others)) => error.with_set_prefix(first, others.len()),
            None => error,
        }
    }
}

/// How long a call waits for other holders, and for an outage to end (C6).
#[derive(Clone, Copy, Debug)]
pub struct WaitLimits {
    pub(super) wait: Wait,
    pub(super) started: Instant,
    /// The acquisition's outage grace period.
    pub(super) grace: Duration,
    /// How long a call without a timeout searches for a primary.
    pub(super) search_timeout: Duration,
}

impl WaitLimits {
    /// The limits for a call that begins now. Validate the grace period with [`outage_grace`] first.
    pub fn new(wait: Wait, grace: Duration) -> Self {
        WaitLimits { wait, started: Instant::now(), grace, search_timeout: grace }
    }

    /// A parked lock's deadline is paused during an outage, so a call without a timeout searches for longer.
    pub(super) fn with_ticket(self) -> Self {
        if self.wait == Wait::Unlimited {
            WaitLimits { search_timeout: self.search_timeout.max(TRANSFER_MAX), ..self }
        } else {
            self
        }
    }

    pub(super) fn outage_limit(self) -> OutageLimit {
        match self.wait {
            Wait::AtMost(limit) => OutageLimit::deadline(self.started, limit),
            Wait::Try => OutageLimit::total(self.started, self.grace),
            Wait::Unlimited => OutageLimit::each(self.search_timeout),
        }
    }
}

/// Checks that an outage grace period is in range.
///
/// # Errors
/// Fails if it is above 24 hours, or below 1 s but not zero. The usual cause is a wrong unit.
pub fn outage_grace(grace: Duration) -> Result<Duration, Error> {
    if grace.is_zero() || (OUTAGE_GRACE_MIN..=OUTAGE_GRACE_MAX).contains(&grace) {
        return Ok(grace);
    }
    Err(Error::invalid(out_of_range("outage_grace", grace, OUTAGE_GRACE_MIN, OUTAGE_GRACE_MAX)))
}

/// Rejects a maximum hold time of zero, which would give the caller a lock that is already lost. In other libraries,
/// zero means no limit.
pub(super) fn check_max_hold(max_hold: Option<Duration>) -> Result<(), Error> {
    if max_hold == Some(Duration::ZERO) {
        return Err(Error::invalid("max_hold must be greater than 0; omit it to hold without a limit"));
    }
    Ok(())
}

/// Converts the error from one attempt. A timeout reports the whole wait, which can span sessions.
pub(super) fn wait_error(wait: Wait, error: AcquireError) -> Error {
    match (&error, wait) {
        (AcquireError::Timeout { reason, .. }, Wait::AtMost(waited)) => {
            Error::timeout(waited, reason, error.is_unavailable())
        }
        (AcquireError::Timeout { .. }, _) if error.is_unavailable() => Error::new(ErrorKind::Unavailable, error),
        (AcquireError::Timeout { .. }, _) => Error::new(ErrorKind::Timeout, "the lock is in use"),
        _ => error.into(),
    }
}

/// Like [`wait_error`], with a message about a permit.
pub(super) fn permit_error(wait: Wait, error: PermitError) -> Error {
    match error {
        PermitError::Acquire(timeout @ AcquireError::Timeout { waited, reason }) => {
            let waited = if let Wait::AtMost(limit) = wait { limit } else { waited };
            wait_error(wait, timeout).with_message(PermitError::Acquire(AcquireError::Timeout { waited, reason }))
        }
        PermitError::Acquire(error) => error.into(),
        error => Error::new(ErrorKind::Other, error),
    }
}
