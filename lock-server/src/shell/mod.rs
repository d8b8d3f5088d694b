//! A lock server as a process: the lock-specific sockets, threads and files around the core. The rest is in the
//! `rsm-service` crate.

pub(crate) mod activity;
mod address;
pub(crate) mod admission;
pub(crate) mod application;
pub(crate) mod backup;
pub(crate) mod bindings;
pub(crate) mod callbacks;
pub(crate) mod clock;
pub(crate) mod duty;
pub(crate) mod edge;
mod hand_overs;
pub(crate) mod history;
mod joining;
pub(crate) mod mailbox;
pub(crate) mod metrics;
mod old_members;
pub(crate) mod options;
pub(crate) mod outlet;
mod probe;
pub(crate) mod program;
pub(crate) mod replaced;
mod retryer;
pub(crate) mod revoker;
pub(crate) mod server;
pub(crate) mod tick;
pub(crate) mod watches;
