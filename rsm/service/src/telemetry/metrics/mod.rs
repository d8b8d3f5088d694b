//! The port for monitoring: metrics in Prometheus' text format, and probes for liveness and
//! readiness.
//!
//! ```text
//!   replica's status and statistics ─┐
//!   counters of connections ─────────┼─▶ report ─▶ page ─▶ GET /metrics
//!   families of the program ─────────┘
//! ```
//!
//! Why it does not slow the service: events are counted where they happen, in plain or atomic
//! numbers. The page is made from copies of these numbers when it is requested.
//!
//! The port also answers while the member opens its store. The member is then alive, but not ready.

mod counters;
mod families;
mod listener;
mod report;

pub(crate) use counters::{Connected, Peer};
pub use counters::{ConnectionCounters, Labelled, TurnedAway};
pub(crate) use listener::answer_all;
pub use report::Families;
pub(crate) use report::{Probe, SILENT_MAX, status_text};
