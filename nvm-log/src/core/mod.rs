//! The store's format and logic, independent of the medium.

pub(crate) mod control;
pub(crate) mod error;
pub(crate) mod flush_proof;
pub(crate) mod frame;
pub(crate) mod layout;
pub(crate) mod log_buffer;
pub(crate) mod log_reader;
pub(crate) mod opening;
pub(crate) mod options;
pub(crate) mod repair;
pub(crate) mod scanner;
pub(crate) mod scrub;
pub(crate) mod skipped;
pub(crate) mod snapshot;
pub(crate) mod statistics;
pub(crate) mod store;
pub(crate) mod superblock;
