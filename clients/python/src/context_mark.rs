//! Tells nested uses of a reentrant lock from other requests that a pool runs on the holder's thread.
//!
//! Each hold leaves a mark in a context variable. The code that the holder calls sees that mark, also in a copy of
//! the context, or after asgiref has copied the variables back. anyio runs each call in a copy that it then discards.
//!
//! A missing mark causes an error instead of a wait. A holder can also run nested code in an older or empty context,
//! and that code would wait forever.
//!
//! No function here runs Python code, so no signal handler can raise between an acquire and the record of its hold.

use std::sync::{Arc, Weak};

use pyo3::intern;
use pyo3::prelude::*;

use crate::interpreter::Interpreter;

/// The value of the context variable. A hold can end in another context than it began, so it cannot remove its mark.
#[pyclass(frozen, module = "plumeria._native")]
struct Marks(Vec<Weak<()>>);

/// The mark of one hold. The address of the allocation identifies it.
#[derive(Clone)]
pub(crate) struct ContextMark(Arc<()>);

impl ContextMark {
    /// Adds a new mark to the current context, and removes those of ended holds.
    pub(crate) fn set(py: Python<'_>) -> Option<Self> {
        let mark = Arc::new(());
        let mut marks = current_marks(py);
        marks.retain(|mark| mark.strong_count() > 0);
        marks.push(Arc::downgrade(&mark));
        Interpreter::get().context_marks.call_method1(py, intern!(py, "set"), (Marks(marks),)).ok()?;
        Some(ContextMark(mark))
    }

    /// Whether the current context has this mark.
    pub(crate) fn is_visible(&self, py: Python<'_>) -> bool {
        current_marks(py).iter().any(|mark| mark.as_ptr() == Arc::as_ptr(&self.0))
    }
}

fn current_marks(py: Python<'_>) -> Vec<Weak<()>> {
    let variable = &Interpreter::get().context_marks;
    let Ok(value) = variable.call_method0(py, intern!(py, "get")) else { return Vec::new() };
    value.cast_bound::<Marks>(py).map_or(Vec::new(), |marks| marks.get().0.clone())
}
