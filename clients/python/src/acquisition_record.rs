//! What the commit check needs to know about one acquisition. See `acquisitions.rs` for how it is used.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pyo3::prelude::*;

use crate::interpreter::Interpreter;

/// What a `Held` records about its acquisition.
#[derive(Default)]
pub(crate) struct Acquisition {
    pub(crate) caller: AtomicU64,
    /// The latest result of `tick` before the acquisition.
    pub(crate) acquired_at: AtomicU64,
    pub(crate) is_transferred: AtomicBool,
    /// The transactions of the code that released the lock. Only set if a statement has run.
    pub(crate) transactions_at_release: OnceLock<Py<PyAny>>,
    pub(crate) has_statement: AtomicBool,
    /// A lost lock counts as held until the application releases it.
    pub(crate) has_ended: AtomicBool,
}

impl Acquisition {
    /// Call this in the context that releases the lock.
    pub(crate) fn note_release(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        if !self.has_statement.load(Ordering::Relaxed) {
            return;
        }
        if let Ok(transactions) = Python::attach(|py| Interpreter::get().transactions.call_method0(py, "get")) {
            self.transactions_at_release.get_or_init(|| transactions);
        }
    }

    pub(crate) fn note_transfer(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        self.is_transferred.store(true, Ordering::Relaxed);
    }
}
