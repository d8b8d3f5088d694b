//! The invariants of every run, one per file. Each file must catch at least one injected bug in `../mutation.rs`.
//!
//! - A view number is decided once, and its parent is the previous view (S1, Paxos): `views`.
//! - Every in-sync set is a majority (S6): `views`.
//! - A view changes at most one slot, and majorities of consecutive views intersect (S12):
//!   `members`.
//! - A removed member only stops once its vote is no longer needed (S1, S12): `members`.
//! - A majority of the members of view k-1 has durably voted for view k (S6, Paxos): `votes`.
//! - The member list only changes after the previous view has been active (S12): `votes`.
//! - A witness drops only what enough replicas hold (S13): `witnesses`.
//! - A store's promise, vote, proposal and view never go backwards (S2, S11): `promises`.
//! - A majority of the in-sync members holds each committed entry and the barrier durably (S3):
//!   `commit`.
//! - At most one run of one member commits in a view (S8): `commit`.
//! - Committed entries never change (S4): `commit`, `history`.
//! - A new primary holds everything committed (S4): `serving`.
//! - A restarted primary never resumes its view (S8): `serving`.
//! - Equal viewstamps imply equal bytes (S8): `speech`.
//! - Acknowledgements and reports only cover what is durable and part of the view's log (S2, S3, S4): `speech`.
//! - In `ring` mode, the mirror's memory holds whatever a member acknowledges (S14): `guards`.
//! - A member only sends messages for the view that it has entered (S2): `speech`.
//! - All replicas have the same state after the same op (S9): `history`.
//! - An answered command is executed once, in real-time order (S9): `answers`.
//! - The output of each step is bounded (limits): `bounds`.
//!
//! Invariants of the lock service, checked on each committed op or in the clients:
//!
//! - An exclusive holder is the only holder, both in the lock table and among the clients' valid guards (L13):
//!   `lock_holders`.
//! - The histories of all guards are linearizable (linearizability): `lock_history`.
//! - No guard is valid after its session has ended (L9, L10): `lock_holders`.
//! - No conflicting grant or guard begins within the validity that a guard has reported (L28): `lock_promises`.
//! - A lock's fencing tokens strictly increase, whatever the clocks say (fencing): `lock_tokens`.
//! - An expired session is not granted a lock. After the sweeps, it keeps only retained locks (L7,
//!   L25): `lock_sessions`.
//! - A session lives as long as its lease. A nonce opens one session (L1, L3): `lock_leases`,
//!   `lock_truth`.
//! - The client's lease expires before the service could end it (L2, L9): `lock_leases`.
//! - An invalid guard only becomes valid again if it has a grace period and its grant has never ended (L10, C14):
//!   `lock_guards`.
//! - A client reports a lock as in use if and only if a user has a valid, conflicting guard (L45): `lock_questions`.
//! - A release, a cancel or a revoke only affects the grant that it refers to (L12): `lock_grants`.
//! - A lock released by force stays blocked until its holder confirms or its lease expires (L23): `lock_grants`.
//! - A client promptly releases locks that others want, and locks that it holds unknowingly (L12, L14): `lock_clients`.
//! - A client flushes before it releases (L16, L17): `lock_clients`.
//! - Retained locks are freed after recovery and the lock delay, or by force (L25): `lock_retained`.
//! - Only one live session at a time recovers a dead one (L25): `lock_recovery`.
//! - A parked lock goes only to the first claim that presents its secret (L40): `lock_transfers`.
//! - A reservation lasts for its durations and guarantees, and only lends its lock to its borrowers (L41 to L43):
//!   `lock_reservations`.
//! - Query answers match the state (queries): `lock_queries`.
//! - A watcher receives every change once and in order (L26): `lock_watches`.
//! - Each request is executed at most once (L20): `lock_requests`.
//! - A cancelled waiter is never granted (L12): `lock_requests`, `users`.
//! - Waiters are served in log order (L14): `lock_order`.
//! - A single op grants all the locks in a set, and a waiting session holds none of them (lock sets): `lock_sets`.
//! - Permits are granted in order and within their limit, and count while a job may rely on them
//!   (L33, L34): `lock_permits`.
//! - A period has at most one start, and a run has one outcome (L35, L39): `lock_runs`.
//! - No op takes its owner over quota, and usage is counted exactly (L37): `lock_quotas`.
//! - An evicted session keeps what it holds, but is never served or chosen (L38): `lock_evictions`.
//! - Service time never runs faster than true time (L1, L5): `lock_time`.
//! - A protected resource rejects writes from older grants, and only those (fencing): `lock_fencing`.

mod answers;
mod bounds;
mod commit;
mod guards;
mod history;
mod lock_clients;
mod lock_evictions;
mod lock_fencing;
mod lock_grants;
pub(crate) mod lock_guards;
mod lock_history;
mod lock_holders;
mod lock_leases;
mod lock_order;
mod lock_permits;
mod lock_promises;
mod lock_queries;
mod lock_questions;
mod lock_quotas;
mod lock_recovery;
mod lock_requests;
mod lock_reservations;
mod lock_retained;
mod lock_runs;
mod lock_sessions;
mod lock_sets;
mod lock_time;
mod lock_tokens;
mod lock_transfers;
mod lock_truth;
mod lock_watches;
mod members;
mod promises;
mod records;
mod serving;
mod speech;
mod views;
mod votes;
mod witnesses;

use std::collections::BTreeMap;

use rsm::{Incarnation, MemberId, View};

use super::counters::Counters;
use super::ledger::Ledger;
pub(crate) use lock_clients::{ObservedSession, check_obligations};
pub(crate) use lock_truth::CommittedOp;
use lock_truth::LockModel;
use votes::Votes;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant in words.
    pub rule: &'static str,
    /// What was observed.
    pub detail: String,
    /// The source file that reported it.
    pub checker: &'static str,
}

impl Violation {
    /// Used in place of a rule when the faults have caused a loss that the guarantees exclude. The run ends without
    /// failing.
    pub(crate) const BEYOND_GUARANTEES: &str = "losses beyond the guarantees";

    /// A member has dropped flushed entries, and nothing that it can read proves that they were flushed.
    pub(crate) fn unproven_tail(index: usize) -> Self {
        let detail = format!("member {} has lost its last flushed entries and each proof of their flush", index + 1);
        Violation::new(Violation::BEYOND_GUARANTEES, detail)
    }

    #[track_caller]
    pub(crate) fn new(rule: &'static str, detail: String) -> Self {
        Violation { rule, detail, checker: std::panic::Location::caller().file() }
    }
}

/// Result of a check.
pub(crate) type Check = Result<(), Violation>;

/// Reports a violation of the rule unless it holds.
#[track_caller]
fn ensure(holds: bool, rule: &'static str, detail: impl FnOnce() -> String) -> Check {
    if holds { Ok(()) } else { Err(Violation::new(rule, detail())) }
}

/// Identifies one run of a member's process, numbered across all starts.
pub(crate) type Run = u64;

/// Everything that the checks remember.
#[derive(Debug)]
pub(crate) struct Invariants {
    pub(crate) ledger: Ledger,
    pub(crate) counters: Counters,
    pub(crate) locks: LockModel,
    views: BTreeMap<u64, View>,
    /// Highest view that each store ever held durably.
    highest_durable_view: BTreeMap<Incarnation, u64>,
    votes: Votes,
    /// The member and run that served as primary in each view.
    primaries: BTreeMap<u64, (MemberId, Run)>,
    last_primary: Option<MemberId>,
    /// Highest op whose answer a client received.
    highest_answered_op: u64,
}

impl Invariants {
    pub(crate) fn new(ledger: Ledger) -> Self {
        Invariants {
            ledger,
            counters: Counters::default(),
            locks: LockModel::default(),
            views: BTreeMap::new(),
            highest_durable_view: BTreeMap::new(),
            votes: Votes::new(),
            primaries: BTreeMap::new(),
            last_primary: None,
            highest_answered_op: 0,
        }
    }

    /// Highest decided view that any store knows or is about to store.
    pub(crate) fn last_view(&self) -> Option<&View> {
        self.views.values().next_back()
    }
}
