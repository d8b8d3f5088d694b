//! The locks that are waiting for the application's revoke hook.

use futures::FutureExt;
use lock_client::Mode;
use plumeria::binding::{Mutex, PendingRevocation, ProcessLocal};
use pyo3::prelude::*;

use crate::operation::Operation;

/// The queue of one client in one process. It does not keep the client alive.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Revocations(pub(crate) ProcessLocal<plumeria::binding::Revocations>);

#[pymethods]
impl Revocations {
    /// Resolves to a `Revocation`, or to `None` at the end of the queue.
    fn next(&self) -> Operation {
        let queue = self.0.get().cloned();
        Operation::new(async move { Some(Revocation::new(queue?.next().await?)) }.map(Ok))
    }
}

/// A lock that the client is about to give up, as passed to the revoke hook.
#[pyclass(frozen, module = "plumeria")]
pub(crate) struct Revocation {
    /// Name of the lock.
    #[pyo3(get)]
    name: String,
    /// Fencing token of the grant.
    #[pyo3(get)]
    token: u64,
    /// Whether the client holds the lock in shared mode.
    #[pyo3(get)]
    shared: bool,
    /// Whether the client keeps the lock in shared mode, so that cached data stays valid.
    #[pyo3(get)]
    keeps_shared: bool,
    /// `None` once the hook has finished.
    pending: ProcessLocal<Mutex<Option<PendingRevocation>>>,
}

impl Revocation {
    fn new(pending: PendingRevocation) -> Self {
        let lock_client::Revocation { name, token, from, to, .. } = &pending.revocation;
        let name = name.to_string();
        let token = token.0;
        let shared = *from == Mode::Shared;
        let keeps_shared = to.is_some();
        Revocation { name, token, shared, keeps_shared, pending: ProcessLocal::new(Mutex::new(Some(pending))) }
    }
}

#[pymethods]
impl Revocation {
    /// Seconds for which the hook may write, even if the lease is not renewed. Check it before each
    /// write: at 0, another client may acquire the lock.
    #[getter]
    fn valid_for(&self) -> f64 {
        let left = self.pending.get().and_then(|pending| Some(pending.lock().as_ref()?.revocation.valid_for()));
        left.unwrap_or_default().as_secs_f64()
    }

    fn _end(&self, has_succeeded: bool) {
        if let Some(pending) = self.pending.get().and_then(|pending| pending.lock().take())
            && has_succeeded
        {
            pending.finish();
        }
    }

    fn __repr__(&self) -> String {
        format!("<revocation of {:?} with token {}>", self.name, self.token)
    }
}
