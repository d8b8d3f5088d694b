//! The parts of the client that decide, without I/O, clocks or threads.

pub(crate) mod cache;
pub(crate) mod clerk;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod exchange;
pub(crate) mod follower;
pub(crate) mod grace;
pub(crate) mod heat;
pub(crate) mod opening;
pub(crate) mod outbox;
pub(crate) mod permit_watch;
pub(crate) mod permits;
pub(crate) mod pool;
pub(crate) mod queued;
pub(crate) mod recovery;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod session_events;
pub(crate) mod shared_session;
pub(crate) mod storm;
pub(crate) mod tickets;
pub(crate) mod view_check;
pub(crate) mod wait_check;
pub(crate) mod wait_graph;
pub(crate) mod watch;
