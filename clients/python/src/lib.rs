//! The module `plumeria._native`, on which the Python package is built.
//!
//! While the interpreter runs, this module neither waits nor runs Python code, except for gevent's
//! replacement of `threading.get_ident`:
//!
//! - Each call that can wait returns an `Operation`. Python polls it, and waits for the descriptor
//!   of a `Doorbell` in between. So Ctrl-C, asyncio and gevent work as they do with sockets.
//! - No Rust thread takes the GIL, and no Python thread releases the GIL inside Rust. So no mutex
//!   that only Python threads use is locked at a fork, and the interpreter can end its daemon
//!   threads at any time.
#![forbid(unsafe_code)]

mod client;
mod doorbell;
mod errors;
mod held;
mod holds;
mod operation;
mod request;
mod revocation;
mod watch;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::{
        client::Client,
        doorbell::Doorbell,
        held::Held,
        operation::Operation,
        request::Request,
        revocation::{Revocation, Revocations},
        watch::Watch,
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
