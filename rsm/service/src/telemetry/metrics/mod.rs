//! The monitoring port: metrics in Prometheus' text format, and liveness and readiness probes.
//!
//! ```text
//!   replica's status and statistics ─┐
//!   counters of connections ─────────┼─▶ report ─▶ page ─▶ GET /metrics
//!   families of the program ─────────┘
//! ```
//!
//! Metrics do not slow the service down, because events are counted where they happen, in plain or atomic integers, and
//! the page is built from copies of them on request.
//!
//! The port also responds while the member is opening its store, when the member is alive but not ready.

mod counters;
mod families;
mod listener;
mod report;

pub use counters::{ConnectionCounters, Labelled, TurnedAway};
pub(crate) use counters::{ConnectionGuard, Peer};
pub(crate) use listener::serve_requests;
pub use report::Families;
pub(crate) use report::{Probe, SILENT_MAX, status_text};
