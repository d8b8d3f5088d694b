//! The threads that run the program's hooks.

pub(crate) mod recoverer;
pub(crate) mod releaser;
