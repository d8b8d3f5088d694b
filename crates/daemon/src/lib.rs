//! Building blocks for long-running processes, independent of any particular service.
//!
//! | module | rule |
//! |---|---|
//! | [`output`] | Output never blocks the program. Lines that cannot be written are dropped and counted. |
//! | [`files`] | A new file appears complete and durable, or not at all. So a failed command can be repeated. |
//! | [`http`] | The connections of an HTTP server are limited in number, size and time. |
//! | [`metrics`] | Every metric has a type and a help text, and the values of its labels are escaped. |
//! | [`procfs`] | The state of a process can be read whatever bytes its name has. |
#![forbid(unsafe_code)]

pub mod files;
pub mod http;
pub mod metrics;
pub mod output;
pub mod platform;
pub mod procfs;
