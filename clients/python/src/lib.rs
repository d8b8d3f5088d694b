//! The `plumeria._native` module, on which the Python package is built.
//!
//! This module calls no Python code, except for signal handlers, gevent's replacement for `threading.get_ident`, and
//! the wait for a suspended acquisition:
//!
//! - Each call that can wait returns an `Operation`. Python polls it, and waits on a `Doorbell` descriptor between
//!   polls, so Ctrl-C, asyncio and gevent work as they do with sockets.
//! - No Rust thread takes the GIL. A Python thread releases it inside Rust only for the first 50 ms of a wait and for
//!   at most 1 s after a release, and holds none of this module's mutexes while it does. As a result, a mutex that only
//!   Python threads use is never locked during a fork, and the interpreter can exit at any time.

mod acquire;
mod acquisition_record;
mod acquisitions;
mod arguments;
mod client;
mod confirm;
mod confirm_request;
mod context_marker;
mod doorbell;
mod errors;
mod events;
mod executor;
mod held;
mod holds;
mod interpreter;
mod lock_objects;
mod operation;
mod owner;
mod release;
mod request;
mod revocation;
mod site;
mod transfer;
mod watch;

use pyo3::prelude::*;

#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    // This comes first, so that a second interpreter never touches the classes.
    interpreter::Interpreter::register(module.py(), errors::CLASS_NAMES)?;

    module.add_class::<client::Client>()?;
    module.add_class::<confirm_request::Ending>()?;
    module.add_class::<doorbell::Doorbell>()?;
    module.add_class::<held::Held>()?;
    module.add_class::<lock_objects::ClaimRequest>()?;
    module.add_class::<lock_objects::LockRequest>()?;
    module.add_class::<lock_objects::PermitRequest>()?;
    module.add_class::<lock_objects::ReentrantRequest>()?;
    module.add_class::<lock_objects::SetRequest>()?;
    module.add_class::<lock_objects::TicketRequest>()?;
    module.add_class::<operation::Operation>()?;
    module.add_class::<request::Request>()?;
    module.add_class::<revocation::Revocation>()?;
    module.add_class::<revocation::Revocations>()?;
    module.add_class::<watch::Watch>()?;
    module.add_function(wrap_pyfunction!(acquisitions::acquisitions_of_statement, module)?)?;
    module.add_function(wrap_pyfunction!(acquisitions::next_tick, module)?)?;
    module.add_function(wrap_pyfunction!(transfer::begin_transfer, module)?)?;
    module.add_function(wrap_pyfunction!(readable, module)?)?;
    module.add("transactions", &interpreter::Interpreter::get().transactions)?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))
}

/// Formats a duration the way messages do.
#[pyfunction]
fn readable(seconds: f64) -> PyResult<String> {
    plumeria::binding::duration("seconds", seconds).map(plumeria::binding::readable).map_err(errors::exception)
}
