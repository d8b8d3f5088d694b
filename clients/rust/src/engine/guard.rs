//! The calls that only some kinds of [`Hold`] support, returning the libraries' error type.

use std::time::Duration;

use lock_client::library::{fail_promptly, park};
use lock_client::{Hold, LockGuard, TRANSFER_MAX, out_of_range};

use super::Error;

pub(super) async fn publish(hold: &Hold, value: String) -> Result<(), Error> {
    Ok(hold.lock().ok_or_else(|| Error::invalid("a permit cannot publish a value; use a lock"))?.publish(value).await?)
}

pub(super) fn check_transfer(hold: &Hold, within: Duration) -> Result<(), Error> {
    let Hold::Lock(guard) = hold else {
        return Err(Error::invalid("only an exclusive lock can be transferred, not a permit or a run-once job's lock"));
    };
    check_within(within)?;
    Ok(guard.check_transfer(within)?)
}

/// The guard checks this too, but its error cannot show the value.
fn check_within(within: Duration) -> Result<(), Error> {
    let min = Duration::from_millis(1);
    if !(min..=TRANSFER_MAX).contains(&within) {
        return Err(Error::invalid(out_of_range("within", within, min, TRANSFER_MAX)));
    }
    Ok(())
}

pub(super) async fn report_failure(hold: &Hold) -> Result<(), Error> {
    match hold {
        Hold::Run(run) if run.guard().is_valid() => Ok(fail_promptly(run).await?),
        _ => Ok(()),
    }
}

pub(super) async fn report_success(hold: &Hold) -> Result<(), Error> {
    match hold {
        Hold::Run(run) => Ok(run.succeeded().await?),
        Hold::Lock(_) | Hold::Permit(_) => Err(Error::invalid("this call is supported only for run-once jobs")),
    }
}

/// See [`LockGuard::transfer`]. Returns the ticket as a string.
pub(crate) async fn transfer(guard: &LockGuard, within: Duration) -> Result<String, Error> {
    check_within(within).map_err(|error| error.with_name_prefix(guard.name()))?;
    park(guard, within)
        .await
        .map(|ticket| ticket.to_string())
        .map_err(|error| Error::from(error).with_name_prefix(guard.name()))
}
