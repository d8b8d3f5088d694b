//! Checkers for histories of concurrent operations.
//!
//! A history is **linearizable** (Herlihy and Wing, TOPLAS 1990) if some sequential order,
//! consistent with real time, gives the same answers. Clients of such a service cannot tell it from
//! a single machine that never fails.
//!
//! An operation without an answer is **unknown**: its client died or learned that the outcome is unknown. It may take
//! effect at any time after its call, or never. Once others have seen its effect, that effect is permanent.
//!
//! - A [`History`] contains the calls and answers of all clients. Each key is checked separately,
//!   because a history is linearizable if it is linearizable for each object (same paper, section
//!   3.2).
//! - [`check`] searches for a valid order. If there is none, a [`Violation`] reports the longest part of the history
//!   that has one.
//! - [`locks`] uses the same search with a lock specification.
//!
//! # Limits of this implementation
//!
//! - The problem is NP-complete. The search is fast if few operations on a key overlap and if
//!   values are written once. It gives up after [`CONFIGURATIONS_MAX`] steps.
//! - Operations on several keys are not supported.

pub mod key_value;
pub mod locks;
mod register;
mod search;

pub use register::{Action, Answer, History, Operation, check};
pub use search::{CONFIGURATIONS_MAX, Violation};
