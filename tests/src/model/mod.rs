//! Model checking of the real cores, which explores every schedule within given bounds.
//!
//! | file | content |
//! |---|---|
//! | `protocol.rs` | the interface between a model and the checker |
//! | `search.rs`, `numbered.rs` | the checker: states, merging, traces |
//! | `quorums.rs` | quorum arithmetic over all sequences of views that [`rsm::View`] allows |
//! | `paxos.rs` | the crate paxos: one decree per instance |
//! | `views.rs` | three complete [`rsm::Replica`]s and the events that can happen to them |
//! | `member.rs` | one of them with its medium |
//! | `facts.rs` | invariants of views and logs |
//! | `scenes.rs` | start states |
//!
//! Stateright is a maintained checker that models crashes and an unordered, duplicating network, but it is unsuitable
//! for two reasons. First, it models storage as one atomic write, whereas here a record becomes durable some steps
//! after it is requested, messages wait for it, and a crash loses it. Second, Stateright runs the handler and copies
//! all actors on every transition, which takes about 20 µs for a real replica. Our checker runs each distinct local
//! step only once. It is tested against protocols with published state counts.
//!
//! # Checked so far
//!
//! The tests explore these models exhaustively: one failover with three members, two failovers, three Paxos ballots,
//! and two ballots with a crash and a delayed write. `quorums.rs` covers up to 6 members.
//!
//! These larger models were also explored exhaustively, with `model-check views --grain 2 --quiet` and the following
//! options:
//!
//! | options | states |
//! |---|---|
//! | `--views 2 --crashes 1` | 335,204 |
//! | `--views 2 --losses 1` | 74,250 |
//! | `--views 2 --members 4 --removals 1` | 3,432,178 |
//! | `--views 2 --scene witness --crashes 1` | 9,817,140 |
//! | `--views 3 --scene rejoining --crashes 1` | 977,218 |
//! | `--views 4 --scene relisted` | 3,792,539 |
//! | `--views 4 --scene growing` | 12,678 |
//!
//! # Limits of this implementation
//!
//! - A search is complete only within its bounds. Its report says whether a bound stopped it.
//! - Only the witness model has snapshots, and no medium is damaged.
//! - Timers can fire at any moment, so the result holds at any speed. Liveness is not checked.
//! - Shrinking from five members to three is only checked by the quorum arithmetic.
//! - A learner's requests for the current view are lost, so it learns of a view by asking to join again.

mod facts;
mod member;
mod numbered;
mod paxos;
mod plan;
pub mod protocol;
mod quorums;
mod scenes;
pub mod search;
mod views;

pub use member::Rules;
#[cfg(feature = "mutants")]
pub use member::ViewMutant;
pub use paxos::{PaxosBounds, PaxosModel, PaxosMutant};
pub use quorums::{BrokenRule, SearchResult, check_quorums};
pub use scenes::Scene;
pub use views::{Grain, ViewBounds, ViewModel};
