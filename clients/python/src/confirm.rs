//! Confirming an acquisition that has an outage grace period (C14).

use futures::FutureExt;
use lock_client::LockName;
use plumeria::binding::Error;
use pyo3::prelude::*;

use crate::errors::exception;
use crate::operation::Operation;

/// Returns an operation that waits for a confirmation, or `None` if it succeeded immediately. Do not hold a mutex when
/// calling this.
///
/// # Errors
/// Fails if the confirmation fails, or would have to wait inside a fenced transaction.
pub(crate) fn begin(
    py: Python<'_>,
    name: &LockName,
    confirmed: impl Future<Output = Result<(), Error>> + Send + 'static,
) -> PyResult<Option<Operation>> {
    let mut confirmed = confirmed.boxed();
    if let Some(result) = confirmed.as_mut().now_or_never() {
        return result.map(|()| None).map_err(exception);
    }
    if py.import("plumeria._outages")?.call_method0("is_in_transaction")?.is_truthy()? {
        return Err(exception(Error::in_transaction(name)));
    }
    Ok(Some(Operation::new(confirmed)))
}
