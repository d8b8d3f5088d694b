//! The metrics of locks, sessions and requests. `rsm-service` adds the others and answers the
//! monitoring port.
//!
//! The metrics do not slow the service down. An event only increases some numbers. For each page of
//! metrics, the replica thread is visited once and for a short time.

mod backup_file;
mod counters;
mod families;
mod jobs;
mod named;
mod outages;
mod replay;
mod report;
mod usage;

pub(crate) use backup_file::BackupFile;
pub(crate) use counters::{Callback, Counters, Request};
pub(crate) use replay::count_after_replay;
pub(crate) use report::LockFamilies;
