//! The server's decision logic, free of I/O, clocks and threads.

pub(crate) mod history;
pub(crate) mod joining;
pub mod machine;
pub(crate) mod prefixes;
pub mod primary;
pub(crate) mod restore;
#[cfg(test)]
mod tests;
