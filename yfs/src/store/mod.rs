//! The members of the store: their state machine, their connections, and large files on their disks.

mod copier;
mod extents;
pub(crate) mod server;
mod state;
