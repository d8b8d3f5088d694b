//! Benchmarks a three-member cluster with many clients, and with many locks.
//!
//! **Many clients.** Each case in `many_clients.rs` and `tls_crowds.rs` has goals. The load comes from the production
//! client, running in several processes (`crowd.rs`, `crowd_process.rs`).
//!
//! **Many locks.** Many sessions fill the cluster with locks (`sessions.rs`), and the benchmark asks the operating
//! system for the members' memory usage and the CPU cost of idle sessions (`usage.rs`). One client then acquires locks
//! sequentially (`probe.rs`) while snapshots are taken, while a session with a very large number of locks expires
//! (`expiry.rs`), and while the primary changes (`outage.rs`). `run.rs` runs these steps in order. Each result is a
//! [`Row`], which `table.rs` formats.
//!
//! # Limits of this implementation
//!
//! - All members, clients and the driver share one machine, so the times until all clients are served again are upper
//!   bounds.
//! - Memory means a member's anonymous pages: its tables, its copies of the log and snapshot, and free memory held by
//!   its allocator.

mod crowd;
mod crowd_process;
mod expiry;
mod many_clients;
mod outage;
mod probe;
mod run;
mod sessions;
mod table;
mod tls_crowds;
mod usage;

pub use crowd::Library;
pub use crowd_process::{ClientProcessFlags, run_client_process};
pub use many_clients::{ManyClients, run_many_clients};
pub use run::{Scale, run_scale};
pub use table::{Outcome, Row, goal_table, table};
pub use tls_crowds::{run_cold_failovers, run_connection_storm, run_tls};
