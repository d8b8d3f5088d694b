//! The store's replicated state machine, which holds names, attributes and small files. It only accesses its database
//! through the [`rows::Base`] and [`checkpoints::Disk`] traits.

pub(crate) mod answers;
pub(crate) mod check;
pub(crate) mod checkpoints;
pub(crate) mod image;
pub(crate) mod keys;
pub(crate) mod machine;
mod records;
mod replays;
mod replication;
pub(crate) mod rows;
pub(crate) mod salvage;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;
