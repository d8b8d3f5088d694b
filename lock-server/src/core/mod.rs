//! The parts of the server that decide, without I/O, clocks or threads.

pub(crate) mod history;
pub(crate) mod joining;
pub mod machine;
pub(crate) mod prefixes;
pub mod primary;
pub(crate) mod restore;
#[cfg(test)]
mod tests;
