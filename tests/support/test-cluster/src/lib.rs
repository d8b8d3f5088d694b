//! Clusters for the tests of all crates.
//!
//! - [`Launcher`] starts, signals and queries real server processes.
//! - [`fake`] is an in-memory cluster with fault switches, for client tests.
//! - [`address`] finds free addresses, and [`calls`] talks to a member without the client library.
//! - [`wait`] waits for a condition, with a deadline.
//! - [`manual`] reads the code samples of a page.
//! - [`machine`] describes the machine that a benchmark ran on.

pub mod address;
pub mod calls;
pub mod fake;
mod launcher;
pub mod machine;
pub mod manual;
pub mod secrets;
pub mod wait;

pub use launcher::{DEADLINE, Launcher, Program, signal};
