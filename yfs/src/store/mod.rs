//! The store's members: their state machine, their connections, their database, and the large files on their disks.

mod catch_up;
mod chores;
mod copier;
pub(crate) mod database;
mod deletions;
mod disk;
pub(crate) mod extents;
#[cfg(test)]
mod flips;
mod older_mounts;
mod pages;
mod readers;
mod scrub;
pub(crate) mod server;
pub(crate) mod sole_writer;
pub(crate) mod state;
mod sweeper;
