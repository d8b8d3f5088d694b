//! Scenarios with real server processes that are killed at chosen moments.
//!
//! The yfs labs (MIT 6.824) have two testers: `lock_tester`, whose clients compete for locks, and `rsm_tester`, with
//! seventeen scenarios in which replicas die. Some incorrect servers pass both, because the testers only count the
//! members of each view and check one word of output. Here, each scenario specifies its exact result. At the end, all
//! live members must have executed the same ops and reached the same state, and a new client must be denied held locks
//! and granted released ones.
//!
//! - [`Cluster`] starts, kills and queries members. They run `lock-server-under-test`, a lock server with breakpoints
//!   at which a member dies or is cut off.
//! - [`Storm`] generates load, and its [`Oracle`] tracks all holders without asking the service.
//! - [`Keeper`] holds a lock throughout a scenario.
//! - [`demo`] uses the same clusters to show one part of the design step by step.
//! - `tests/src/lab/README.md` describes all [`SCENARIOS`].
//!
//! # Limits of this implementation
//!
//! - Messages are not lost or reordered, except by a partition. The simulator covers that.
//! - Linux only, because each cluster has its own loopback address.
//! - A member that gets no CPU time for more than 2 s causes a view change, which fails the scenario through no fault
//!   of the servers.
#![expect(
    clippy::disallowed_methods,
    reason = "these tests run real processes in real time; the bans are for the simulator"
)]

mod agreement;
mod beyond;
mod cluster;
pub mod demo;
mod durability;
mod failure;
mod host;
mod keeper;
mod load;
mod lock_tests;
mod oracle;
mod output;
mod quiet;
mod raw;
mod stage;
mod start_report;
mod storm;
mod suite;
mod tls;
mod turn;

pub use agreement::{AgreedView, ExpectedView, view, views};
pub use beyond::monotonic_time;
pub use cluster::{Cluster, Place, StopSignal, log_tail};
pub use durability::has_shared_memory;
pub use failure::wrong;
pub use failure::{Checked, Failure, run_test};
pub use host::Hosts;
pub use keeper::Keeper;
pub use lock_tests::{LOCK_TESTS, LockTestSettings, run_lock_test};
pub use oracle::{Held, Oracle};
pub use stage::{Programs, Variant};
pub(crate) use start_report::outlives_process;
pub use start_report::{CaughtUp, StartReport, StoreContents};
pub use storm::{Storm, StormReport, StormSettings};
pub use suite::{SCENARIOS, Scenario, Verdict};
pub use tls::client_tls;
pub use turn::Turn;
