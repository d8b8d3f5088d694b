//! Tests that span several crates: the simulator, the lab, the fault campaign and the model checks.

pub mod broken_output;
pub mod campaign;
pub mod lab;
pub mod linearizability;
pub mod model;
pub mod program;
pub mod simulator;
pub mod watch_load;

/// Compiles the example on the recovery groups page.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/recovery-groups.md")]
struct RecoveryGroups;
