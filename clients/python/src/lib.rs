//! The module `plumeria._native`, on which the Python package is built.
//!
//! This module calls no Python code, except for signal handlers, gevent's replacement of `threading.get_ident`, and
//! the wait for a suspended use:
//!
//! - Each call that can wait returns an `Operation`. Python polls it, and waits for the descriptor
//!   of a `Doorbell` in between. So Ctrl-C, asyncio and gevent work as they do with sockets.
//! - No Rust thread takes the GIL. A Python thread releases it inside Rust only for the first 50 ms of
//!   a wait, and for at most 1 s after a release. It then holds no mutex of this module. So no mutex
//!   that only Python threads use is locked at a fork, and the interpreter can end at any time.

mod acquire;
mod client;
mod confirm;
mod confirm_request;
mod context_mark;
mod doorbell;
mod errors;
mod events;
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

#[pyo3::pymodule(gil_used = true)]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        client::Client,
        confirm_request::Ending,
        doorbell::Doorbell,
        held::Held,
        lock_objects::{ClaimRequest, LockRequest, PermitRequest, ReentrantRequest, SetRequest, TicketRequest},
        operation::Operation,
        request::Request,
        revocation::{Revocation, Revocations},
        transfer::begin_transfer,
        watch::Watch,
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::interpreter::Interpreter::register(module.py(), crate::errors::CLASS_NAMES)
    }
}
