//! Tests that need more than one crate: simulator, lab, fault campaign and model checks.

pub mod broken_output;
pub mod campaign;
pub mod lab;
pub mod linearizability;
pub mod model;
pub mod program;
pub mod simulator;
pub mod watch_load;

/// Compiles the example of the page about recovery groups.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/recovery-groups.md")]
struct RecoveryGroups;
