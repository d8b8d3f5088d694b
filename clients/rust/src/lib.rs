//! The Rust library of the Plumeria lock service.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod engine;
