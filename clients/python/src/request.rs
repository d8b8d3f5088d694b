//! What a lock object acquires, and how.

use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_client::{LockName, Mode, Ticket};
use plumeria::binding::{self, Mutex, duration, outage_grace};
use pyo3::prelude::*;

use crate::client::Client;
use crate::errors::{exception, invalid};
use crate::holds::{Hold, Holds, Kind};
use crate::owner::Caller;

#[pyclass(frozen, subclass, weakref, module = "plumeria._native")]
pub(crate) struct Request {
    #[pyo3(get, name = "_client")]
    pub(crate) client: Py<Client>,
    pub(crate) request: binding::Request,
    pub(crate) kind: Kind,
    /// The default timeout, in seconds.
    #[pyo3(get, name = "_timeout")]
    pub(crate) timeout_s: Option<f64>,
    /// The outage grace period of each acquisition.
    pub(crate) grace: Duration,
    /// The checks that each acquisition disables, as bit flags from `plumeria._mistakes`.
    #[pyo3(get, name = "_allowed")]
    pub(crate) allowed: u8,
    /// Whether this reentrant lock has joined an outer acquisition that has an outage grace period.
    pub(crate) has_joined_grace: AtomicBool,
    /// Whether `release` has ended a critical section's hold. If so, the only remaining hold may belong to another
    /// section.
    pub(crate) has_released_section: AtomicBool,
    /// Set if the object claims its lock.
    pub(crate) ticket: Option<Box<Ticket>>,
    /// Whether it also waits for the lock like an object without a ticket.
    pub(crate) also_waits: bool,
    /// The callers of `acquire` whose holds were ended by a transfer. Each may still call `release`, which must not end
    /// another caller's hold.
    pub(crate) transferred_callers: Mutex<BTreeSet<Caller>>,
}

/// The `timeout`, `cache`, `max_hold`, `outage_grace` and `allow` arguments common to all lock objects. Keyword
/// arguments would be slow.
#[derive(FromPyObject)]
pub(crate) struct RequestOptions(Option<f64>, Option<bool>, Option<f64>, Option<f64>, Option<Py<PyAny>>);

impl Request {
    /// The lock object that created a hold.
    pub(crate) fn of<'a>(py: Python<'a>, hold: &'a Hold) -> &'a Self {
        hold.request.cast_bound::<Request>(py).expect("only a request makes holds").get()
    }

    pub(crate) fn base(
        client: Py<Client>,
        locks: Vec<(LockName, Mode)>,
        kind: Kind,
        options: RequestOptions,
    ) -> PyResult<PyClassInitializer<Self>> {
        Request::new(client, locks, kind, options).map(Into::into)
    }

    pub(crate) fn new(
        client: Py<Client>,
        locks: Vec<(LockName, Mode)>,
        kind: Kind,
        RequestOptions(timeout_s, cache, max_hold_s, grace_s, allow): RequestOptions,
    ) -> PyResult<Self> {
        timeout_s.map(|seconds| duration("the timeout", seconds)).transpose().map_err(exception)?;
        let max_hold = max_hold_s.map(|seconds| duration("max_hold", seconds)).transpose().map_err(exception)?;
        if max_hold == Some(Duration::ZERO) {
            return Err(invalid("max_hold must be greater than 0; omit it to hold without a limit"));
        }
        let request = binding::Request { locks, cache, max_hold };
        let grace = grace_s.map(|seconds| duration("outage_grace", seconds).and_then(outage_grace));
        let grace = grace.transpose().map_err(exception)?.unwrap_or_default();
        let bits =
            |names| Python::attach(|py| py.import("plumeria._mistakes")?.call_method1("bits_of", (names,))?.extract());
        let allowed = allow.map_or(Ok(0), bits)?;
        Ok(Request {
            client,
            request,
            kind,
            timeout_s,
            grace,
            allowed,
            has_joined_grace: AtomicBool::default(),
            has_released_section: AtomicBool::default(),
            ticket: None,
            also_waits: true,
            transferred_callers: Mutex::default(),
        })
    }

    /// Whether a hold of this object can be suspended.
    pub(crate) fn has_grace(&self) -> bool {
        !self.grace.is_zero() || self.has_joined_grace.load(Ordering::Relaxed)
    }

    pub(crate) fn holds(&self) -> MutexGuard<'_, Holds> {
        let client = self.client.get();
        if matches!(self.kind, Kind::Permit(_)) { client.permits.lock() } else { client.holds.lock() }
    }

    /// The first name. A request has at least one.
    pub(crate) fn name(&self) -> &LockName {
        &self.request.locks[0].0
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &LockName> {
        self.request.locks.iter().map(|(name, _)| name)
    }
}
