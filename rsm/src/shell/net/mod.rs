//! Connections between members.

pub(crate) mod clocks;
pub(crate) mod incoming;
pub(crate) mod link;
pub(crate) mod outbox;
pub(crate) mod peers;
pub(crate) mod replaced;
pub(crate) mod revisions;
#[cfg(test)]
mod tests;
