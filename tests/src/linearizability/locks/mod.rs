//! Histories of locks: calls, answers, and how long clients relied on them.
//!
//! A history can be recorded in two places ([`View`]).
//!
//! - **Service**: what sessions request from the service. An acquire begins a grant and a release
//!   ends it. The session never gets the same token again.
//! - **Users**: what the users of caching clients see, guard by guard. Dropping a guard does not
//!   end the grant: the session may cache the lock and give it to its next user with the same
//!   token. A user's release takes effect no later than the moment at which its guard became
//!   invalid.
//!
//! **The end of a session** is also an operation, [`Action::Expire`]. It is called when the
//! client's lease ended by its own clock or its process died. It returns when the service was known
//! to have ended the session, or never. The checker places it anywhere in between. If a guard
//! became invalid but the session continued, this is a release that was called when the guard was
//! last valid and that returned when it was dropped.
//!
//! Mutual exclusion needs no separate check. No valid order contains a grant while another session
//! uses the lock in a conflicting mode.
//!
//! [`check`] runs three passes. [`check_promises`] compares what guards reported as `valid_for()`
//! with the following grants. [`check_certain`] finds certain errors without a search. Both take
//! O(n log n). The search is exact.
//!
//! A history can also contain permits of semaphores (`permits.rs`) and starts of jobs that run once
//! per period (`starts.rs`). [`check`] checks them first. They need no search, and neither do
//! transfers and claims (`transfers.rs`).
//!
//! # Limits of this implementation
//!
//! - The end of a session is placed separately for each lock. Contradictions between two locks are
//!   not found.
//! - The order of waiters is not checked.
//! - A permit that an operator takes by force without waiting is reported as an error.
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
pub use promises::{Promise, check_promises};
pub use recorder::{Call, Guard, Recorder};
pub use specification::View;
pub use starts::Start;
pub use transfers::{Claim, Transfer};

use super::search::{self, seek};
use specification::Placed;

/// Why a history is wrong or undecided.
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
    /// Whether only the search gave up. The other passes found no error.
    pub fn is_undecided(&self) -> bool {
        matches!(self, Violation::Order(search::Violation::Undecided { .. }))
    }
}

/// Checks whether the history is linearizable.
///
/// # Errors
/// A permit, start or ticket is wrong, a promise was broken, the history is not linearizable, or the search
/// gave up. The search runs only if the other passes find no error. All check the locks in the order of their names.
pub fn check(history: &History, view: View) -> Result<(), Violation> {
    history.permits.iter().try_for_each(|(name, permits)| permits::check_permits(name, permits))?;
    history.starts.iter().try_for_each(|(job, starts)| starts::check_starts(job, starts))?;
    transfers::check_transfers(history)?;
    check_promises(history)?;
    check_certain(history, view)?;
    check_order(history, view)
}

/// Runs only the search. Its time and memory grow with the number of concurrent operations.
///
/// # Errors
/// See [`check`].
pub fn check_order(history: &History, view: View) -> Result<(), Violation> {
    for (name, operations) in history.locks() {
        let placed = Placed::all(operations, view);
        seek(&format!("lock {name:?}"), Placed::start(&placed), &placed)?;
    }
    Ok(())
}
