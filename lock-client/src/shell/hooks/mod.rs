//! The threads that run the application's hooks.

pub(crate) mod recoverer;
pub(crate) mod releaser;
