//! Measures watches: how quickly followers see a new leader, and whether a watcher receives a long stream of changes in
//! order while the primary is repeatedly killed.
#![expect(
    clippy::disallowed_methods,
    reason = "these benchmarks run real processes in real time; the bans are for the simulator"
)]

mod leaders;
mod stream;

pub use leaders::{End, Latencies, measure_leader_changes};
pub use stream::{StreamReport, stream};
