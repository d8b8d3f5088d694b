//! One member as a process: the sockets, tasks and files around the replica.

pub(crate) mod calls;
pub(crate) mod certificate_files;
pub mod certificates;
pub(crate) mod connections;
#[cfg(feature = "break-points")]
pub(crate) mod control;
pub(crate) mod credentials;
pub(crate) mod data_dir;
pub(crate) mod member;
pub(crate) mod options;
pub(crate) mod output;
pub(crate) mod ports;
pub(crate) mod private_files;
pub(crate) mod processes;
pub(crate) mod program;
pub(crate) mod serve;
pub(crate) mod service_manager;
pub(crate) mod signals;
pub(crate) mod standby;
pub(crate) mod status;
pub(crate) mod telemetry;
