//! The replicated state machine of the store, with names, attributes and small files. It has no I/O.

pub(crate) mod answers;
pub(crate) mod check;
pub(crate) mod image;
pub(crate) mod machine;
mod records;
mod snapshot;
#[cfg(test)]
mod tests;
