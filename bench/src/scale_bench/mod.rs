//! Measures a cluster of three with many clients, and with many locks.
//!
//! **Many clients.** Each case of `many_clients.rs` and `tls_crowds.rs` has goals. Its load is the
//! client that ships, in several processes (`crowd.rs`, `crowd_process.rs`).
//!
//! **Many locks.** The cluster is filled by many sessions (`sessions.rs`). The benchmark reads the memory of
//! the members and the CPU time of idle sessions from the system (`usage.rs`). Then one client
//! acquires locks one after the other (`probe.rs`), while snapshots are taken, while a session with
//! very many locks expires (`expiry.rs`), and while the primary changes (`outage.rs`). `run.rs`
//! contains the order of the steps. Each figure is a [`Row`], and `table.rs` formats them.
//!
//! # Limits of this implementation
//!
//! - All members, clients and the driver share one machine. Times until all clients are served
//!   again are therefore upper bounds.
//! - Memory means the anonymous pages of a member: its tables, its copies of log and snapshot, and
//!   free memory of its allocator.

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
pub use crowd_process::{CrowdFlags, run_crowd_process};
pub use many_clients::{ManyClients, run_many_clients};
pub use run::{Scale, run_scale};
pub use table::{Outcome, Row, goal_table, table};
pub use tls_crowds::{run_cold, run_rush, run_tls};
