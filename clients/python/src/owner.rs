//! The thread or greenlet that created a hold.
//!
//! Python reuses the ids of finished threads and greenlets. A hold can outlive either, so checking the id alone would
//! let a later one enter a reentrant lock that it never acquired.

use std::thread::{self, ThreadId};

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyWeakrefReference;

use crate::interpreter::Interpreter;

/// Id of a thread, greenlet or asyncio task.
pub(crate) type Caller = u64;

pub(crate) struct Owner {
    /// Unlike Python's thread id, this one is unique.
    thread: ThreadId,
    /// Set if the caller's id belongs to a greenlet. A strong reference would stop Python from cleaning up an abandoned
    /// greenlet, and with it the greenlet's critical sections.
    greenlet: Option<Py<PyWeakrefReference>>,
}

impl Owner {
    /// The currently running code, whose id is `caller`. Do not hold the mutex when calling this.
    pub(crate) fn current(py: Python<'_>, caller: Caller) -> Self {
        Owner { thread: thread::current().id(), greenlet: greenlet_with_id(py, caller) }
    }

    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        Owner { thread: self.thread, greenlet: self.greenlet.as_ref().map(|greenlet| greenlet.clone_ref(py)) }
    }

    /// Whether running code with the owner's id really is the owner. This may be called under a mutex.
    pub(crate) fn still_has_its_id(&self, py: Python<'_>) -> bool {
        // A greenlet's id is its address, which is not reused as long as the object exists.
        let is_collected = self.greenlet.as_ref().is_some_and(|greenlet| greenlet.bind(py).upgrade().is_none());
        self.thread == thread::current().id() && !is_collected
    }
}

/// The running greenlet, if gevent or eventlet has made its address the thread id. Without their patches, as with
/// SQLAlchemy's asyncio support, a hold belongs to the thread and outlives the greenlet.
fn greenlet_with_id(py: Python<'_>, caller: Caller) -> Option<Py<PyWeakrefReference>> {
    let module = Interpreter::get().modules.bind(py).get_item(intern!(py, "greenlet")).ok()??;
    let greenlet = module.call_method0(intern!(py, "getcurrent")).ok()?;
    if greenlet.as_ptr().addr() as Caller != caller {
        return None;
    }
    PyWeakrefReference::new(&greenlet).ok().map(Bound::unbind)
}
