//! Lock histories: calls, answers, and how long clients relied on them.
//!
//! A history can be recorded in two places ([`View`]).
//!
//! - **Service**: what sessions request from the service. An acquire starts a grant and a release ends it. The session
//!   never receives the same token again.
//! - **Users**: what the users of caching clients see, guard by guard. Dropping a guard does not end the grant, because
//!   the session may cache the lock and give it to its next user with the same token. A user's release takes effect no
//!   later than the moment its guard became invalid.
//!
//! **The end of a session** is also an operation, [`Action::Expire`]. It is called when the lease expires by the
//! client's own clock, or when the client's process dies. It returns once the service is known to have ended the
//! session, which may be never, and the checker can place it anywhere in between. If a guard became invalid but the
//! session continued, that is recorded as a release that was called when the guard was last valid and returned when it
//! was dropped.
//!
//! Mutual exclusion needs no separate check, because no valid order contains a grant while another session holds the
//! lock in a conflicting mode.
//!
//! [`check`] runs three passes. [`check_guarantees`] compares what guards reported as `valid_for()` with later grants,
//! and [`check_certain`] finds the violations that can be proved without a search. Both run in O(n log n). The third
//! pass is the search, which is exact.
//!
//! A history can also contain semaphore permits (`permits.rs`) and starts of run-once jobs (`starts.rs`), which
//! [`check`] checks first. They need no search, and neither do transfers and claims (`transfers.rs`).
//!
//! # Limits of this implementation
//!
//! - The end of a session is placed separately for each lock, so contradictions between two locks are not detected.
//! - The order of waiters is not checked.
//! - A permit that an operator force-releases without waiting is reported as a violation.
//! - A user's "busy" is always accepted, because caches, queues and outages can cause it.

mod certain;
mod operation;
mod permits;
mod promises;
mod recorder;
mod specification;
mod starts;
mod transfers;

pub use certain::{CertainViolation, check_certain};
pub use operation::{Action, Answer, FormatError, History, Operation};
pub use permits::HeldPermit;
pub use promises::{Guarantee, check_guarantees};
pub use recorder::{Call, Guard, Recorder};
pub use specification::View;
pub use starts::Start;
pub use transfers::{Claim, Transfer};

use super::search::{self, find_valid_order};
use specification::AnnotatedOperation;

/// Why a history is invalid or undecided.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// Found without a search.
    #[error(transparent)]
    Certain(#[from] CertainViolation),
    /// The search found no order, or gave up.
    #[error(transparent)]
    Order(#[from] search::Violation),
}

impl Violation {
    /// Whether the only problem is that the search gave up, meaning that the other passes found no violation.
    pub fn is_undecided(&self) -> bool {
        matches!(self, Violation::Order(search::Violation::Undecided { .. }))
    }
}

/// Checks whether the history is linearizable.
///
/// # Errors
/// Fails if a permit, start or ticket is invalid, a guarantee was violated, the history is not linearizable, or the
/// search gave up. The search only runs if the other passes find nothing. All passes check the locks in name order.
pub fn check(history: &History, view: View) -> Result<(), Violation> {
    history.permits.iter().try_for_each(|(name, permits)| permits::check_permits(name, permits))?;
    history.starts.iter().try_for_each(|(job, starts)| starts::check_starts(job, starts))?;
    transfers::check_transfers(history)?;
    check_guarantees(history)?;
    check_certain(history, view)?;
    check_order(history, view)
}

/// Runs only the search. Its time and memory grow with the number of concurrent operations.
///
/// # Errors
/// See [`check`].
pub fn check_order(history: &History, view: View) -> Result<(), Violation> {
    for (name, operations) in history.locks() {
        let placed = AnnotatedOperation::all(operations, view);
        find_valid_order(&format!("lock {name:?}"), AnnotatedOperation::start(&placed), &placed)?;
    }
    Ok(())
}
