//! Types shared by the store and the mounts: inodes, changes, and the messages between them.

pub(crate) mod blocks;
pub(crate) mod change;
pub(crate) mod inode;
pub(crate) mod limits;
pub(crate) mod patches;
pub(crate) mod paths;
pub(crate) mod ranges;
pub(crate) mod receipts;
pub(crate) mod service;
