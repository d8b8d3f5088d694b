//! Lock, session and request metrics. `rsm-service` adds the rest and serves the monitoring port.
//!
//! Metrics do not slow the service down: an event only increments a few numbers, and each metrics page costs one short
//! visit to the replica thread.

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
