//! What libraries for other languages need on top of [`lock_client`].
//!
//! The tests of this crate are those of the libraries for Python and Node.
#![forbid(unsafe_code)]

pub use plumeria::engine::*;
