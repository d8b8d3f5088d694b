//! The acquisition of one lock.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use futures::FutureExt;
use lock_client::Mode;
use plumeria::binding::{self, Error};
use pyo3::prelude::*;

use crate::acquisition_record::Acquisition;
use crate::arguments::text;
use crate::confirm;
use crate::errors::{Class, exception, warn};
use crate::operation::Operation;
use crate::owner::Caller;

/// Base class of `plumeria.Held`. Python creates an empty one, and a `Request` fills it.
#[pyclass(frozen, subclass, module = "plumeria._native")]
pub(crate) struct Held {
    lock: OnceLock<binding::Held>,
    /// Whether this object has been returned by a lock object's `held` attribute.
    pub(crate) is_shown: AtomicBool,
    /// Whether its client is strict.
    pub(crate) is_strict: AtomicBool,
    /// The checks that its lock objects disable.
    pub(crate) allowed: AtomicU8,
    /// Whether the warning about a token that was read too late has been logged.
    has_warned: AtomicBool,
    pub(crate) acquisition: Acquisition,
}

impl Held {
    pub(crate) fn fill(&self, lock: binding::Held) {
        assert!(self.lock.set(lock).is_ok(), "each acquire has a new object");
    }

    pub(crate) fn filled(&self) -> Option<&binding::Held> {
        self.lock.get()
    }

    pub(crate) fn get(&self) -> PyResult<&binding::Held> {
        self.filled().ok_or_else(|| {
            Class::NotHeld.new_err("this object holds no lock; get one from acquire() or a with statement")
        })
    }
}

#[pymethods]
impl Held {
    #[new]
    fn new() -> Self {
        Held {
            lock: OnceLock::default(),
            is_shown: AtomicBool::default(),
            is_strict: AtomicBool::default(),
            allowed: AtomicU8::default(),
            has_warned: AtomicBool::default(),
            acquisition: Acquisition::default(),
        }
    }

    /// Name of the lock.
    #[getter]
    fn name(&self) -> PyResult<&str> {
        Ok(self.get()?.name().as_str())
    }

    /// Fencing token of the grant. Later grants of this lock have higher tokens. Once you read an
    /// exclusive lock's token, no later acquisition reuses it, unless caching is explicit. The token is 0
    /// if you first read it after the release and a later acquisition has reused the grant.
    #[getter]
    fn token(&self, py: Python<'_>) -> PyResult<u64> {
        let name = self.get()?.name();
        let token = self.get()?.token();
        if token == 0 && !self.has_warned.swap(true, Ordering::Relaxed) {
            let message = format!(
                "the token of '{name}' was first read after the lock was released and reused, so you get token 0, \
                 which every fence rejects; read the token while you hold the lock"
            );
            warn(py, &message)?;
        }
        Ok(token)
    }

    /// Whether the lock is held in shared mode.
    #[getter]
    fn shared(&self) -> PyResult<bool> {
        Ok(self.get()?.mode() == Mode::Shared)
    }

    /// Whether the lock was claimed with a ticket, so nobody else has held it since the transfer.
    #[getter]
    fn claimed(&self) -> PyResult<bool> {
        Ok(self.get()?.is_claimed())
    }

    #[getter]
    fn _is_strict(&self) -> bool {
        self.is_strict.load(Ordering::Relaxed)
    }

    #[getter]
    fn _allowed(&self) -> u8 {
        self.allowed.load(Ordering::Relaxed)
    }

    #[getter]
    fn _caller(&self) -> Caller {
        self.acquisition.caller.load(Ordering::Relaxed)
    }

    #[getter]
    fn _acquired_at(&self) -> u64 {
        self.acquisition.acquired_at.load(Ordering::Relaxed)
    }

    #[getter]
    fn _is_transferred(&self) -> bool {
        self.acquisition.is_transferred.load(Ordering::Relaxed)
    }

    #[getter]
    fn _transactions_at_release(&self) -> Option<&Py<PyAny>> {
        self.acquisition.transactions_at_release.get()
    }

    /// Whether the lock is still held. Once false, it stays false unless you set `outage_grace`. In that
    /// case, call `confirm` after seeing false, or releasing the lock raises `LockLost`.
    #[getter]
    fn valid(&self) -> PyResult<bool> {
        Ok(self.get()?.is_valid())
    }

    /// Seconds for which the lock stays valid even if the lease is not renewed, or 0 if it is invalid.
    #[getter]
    fn valid_for(&self) -> PyResult<f64> {
        Ok(self.get()?.valid_for().as_secs_f64())
    }

    /// Raises `LockLost` if the lock is invalid.
    fn check(&self) -> PyResult<()> {
        let held = self.get()?;
        if held.is_valid() { Ok(()) } else { Err(exception(held.loss())) }
    }

    #[getter]
    fn _has_grace(&self) -> PyResult<bool> {
        Ok(self.get()?.has_grace())
    }

    /// A confirmation requested by the application. Returns an operation to wait for, or `None` if the acquisition is
    /// valid.
    fn _confirm(&self, py: Python<'_>) -> PyResult<Option<Operation>> {
        confirm::begin(py, self.get()?.name(), self.get()?.confirm())
    }

    /// Like `_confirm`, but for the library's own use. Does nothing without a grace period.
    fn _confirm_step(&self, py: Python<'_>) -> PyResult<Option<Operation>> {
        let held = self.get()?;
        if held.has_grace() { confirm::begin(py, held.name(), held.confirm_step()) } else { Ok(None) }
    }

    /// Like `check`, but for the library's own use inside a transaction. Raises `Unavailable` if the acquisition is
    /// suspended.
    fn _check_step(&self) -> PyResult<()> {
        let held = self.get()?;
        held.confirm_step().now_or_never().unwrap_or_else(|| Err(Error::in_transaction(held.name()))).map_err(exception)
    }

    fn _publish(&self, py: Python<'_>, value: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let value = text("the value", value)?.to_owned();
        // Publishing does its own waiting. This call rejects that wait inside a fenced transaction.
        self._confirm_step(py)?;
        let published = self.get()?.publish(value);
        Ok(Operation::new(async move { published.await.map(|()| true) }))
    }

    #[getter]
    fn _slot(&self) -> PyResult<Option<u32>> {
        Ok(self.get()?.slot())
    }

    #[getter]
    fn _period_ms(&self) -> PyResult<Option<(u64, u64)>> {
        Ok(self.get()?.period().map(|period| (period.from_ms(), period.until_ms())))
    }

    fn _succeeded(&self, py: Python<'_>) -> PyResult<Operation> {
        // See `_publish`.
        self._confirm_step(py)?;
        Ok(Operation::new(self.get()?.succeeded()))
    }

    fn _failed(&self) -> PyResult<Operation> {
        let failed = self.get()?.failed();
        Ok(Operation::new(async move {
            failed.await;
            Ok(())
        }))
    }

    fn _lost(&self) -> PyResult<Operation> {
        let lost = self.get()?.lost();
        Ok(Operation::new(async move {
            lost.await;
            Ok(true)
        }))
    }

    fn __repr__(&self) -> PyResult<String> {
        let held = self.get()?;
        let state = match (held.is_suspended(), held.is_lost()) {
            (_, true) => "invalid",
            (true, false) => "suspended",
            (false, false) => "valid",
        };
        let what = held.slot().map_or_else(|| format!("{} lock", held.mode()), |slot| format!("permit {slot} of"));
        Ok(format!("<{state} {what} {:?} with token {}>", held.name().as_str(), held.peek_token()))
    }
}
