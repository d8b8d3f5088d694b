//! Tests that need more than one crate: simulator, lab, fault campaign, model checks and
//! benchmarks.

pub mod campaign;
pub mod lab;
pub mod linearizability;
pub mod model;
pub mod program;
pub mod restart_bench;
pub mod rolling_upgrade;
pub mod scale_bench;
pub mod simulator;
pub mod watch_bench;

/// Compiles the example of the page about recovery groups.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/recovery-groups.md")]
struct RecoveryGroups;
