//! Distinguishes nested acquisitions of a reentrant lock from other requests that a pool runs on the holder's thread.
//!
//! Each hold leaves a marker in a context variable. The code that the holder calls sees that marker, also in a copy of
//! the context, or after asgiref has copied the variables back. anyio runs each call in a copy that it then discards.
//!
//! A missing marker causes an error instead of a wait, because a holder can also run nested code in an older or empty
//! context, and that code would wait forever.
//!
//! No function here runs Python code, so no signal handler can raise between acquiring a lock and recording its hold.

use std::sync::{Arc, Weak};

use pyo3::intern;
use pyo3::prelude::*;

use crate::interpreter::Interpreter;

/// The value of the context variable. A hold can end in a different context from the one it began in, so it cannot
/// remove its own marker.
#[pyclass(frozen, module = "plumeria._native")]
struct Markers(Vec<Weak<()>>);

/// The marker of one hold, identified by the address of its allocation.
#[derive(Clone)]
pub(crate) struct ContextMarker(Arc<()>);

impl ContextMarker {
    /// Adds a new marker to the current context, and removes those of ended holds.
    pub(crate) fn set(py: Python<'_>) -> Option<Self> {
        let marker = Arc::new(());
        let mut markers = current_markers(py);
        markers.retain(|marker| marker.strong_count() > 0);
        markers.push(Arc::downgrade(&marker));
        Interpreter::get().context_markers.call_method1(py, intern!(py, "set"), (Markers(markers),)).ok()?;
        Some(ContextMarker(marker))
    }

    /// Whether the current context has this marker.
    pub(crate) fn is_visible(&self, py: Python<'_>) -> bool {
        current_markers(py).iter().any(|marker| marker.as_ptr() == Arc::as_ptr(&self.0))
    }
}

fn current_markers(py: Python<'_>) -> Vec<Weak<()>> {
    let variable = &Interpreter::get().context_markers;
    let Ok(value) = variable.call_method0(py, intern!(py, "get")) else { return Vec::new() };
    value.cast_bound::<Markers>(py).map_or(Vec::new(), |markers| markers.get().0.clone())
}
