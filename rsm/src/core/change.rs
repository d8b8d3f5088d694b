//! Membership changes requested by an operator (S12).
//!
//! A change is made entirely by one decided view, or not at all. Repeating a change that was already made is rejected,
//! so retries are safe. The exception is [`Change::Replace`], where the core cannot tell a retry from the loss of the
//! new store. [`Handle::change`](crate::Handle::change) knows whether that store is running, and does not pass such a
//! retry on.

use crate::core::limits::ADDRESS_MAX_BYTES;
use crate::{Kind, MemberId};

/// A change to one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member. It starts as a learner, which has no vote, and becomes a voter once it has caught up. Start its
    /// process with an empty store and a configuration that lists running members.
    Add {
        /// A member number that is not in use.
        member: MemberId,
        /// The address at which it will listen.
        address: String,
        /// What it stores.
        kind: Kind,
    },
    /// Removes a member permanently, which leaves one voter fewer unless it was a learner. If it is the primary, it
    /// first hands over to another member, and the request must be repeated on the new primary.
    Remove {
        /// The member to remove.
        member: MemberId,
    },
    /// Declares a member's store lost (S6). The member's slot waits for an empty store at this
    /// address.
    Replace {
        /// The member whose store is lost.
        member: MemberId,
        /// The address at which the new store will listen. It may be the old one.
        address: String,
    },
}

impl Change {
    /// The member being changed.
    pub fn member(&self) -> MemberId {
        match self {
            Change::Add { member, .. } | Change::Remove { member } | Change::Replace { member, .. } => *member,
        }
    }

    /// Checks the address. [`View::changed`](crate::View::changed) checks everything else.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Change::Add { address, .. } | Change::Replace { address, .. }
                if address.is_empty() || address.len() > ADDRESS_MAX_BYTES =>
            {
                Err(format!("an address must be 1 to {ADDRESS_MAX_BYTES} bytes long"))
            }
            _ => Ok(()),
        }
    }
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change was not made. Ask the primary.
    #[error("not the primary")]
    NotPrimary {
        /// The primary's address, if known.
        hint: Option<String>,
    },
    /// The change was not made, because there is currently no active primary.
    #[error("a view change is under way")]
    ViewChanging,
    /// The change was rejected, with a one-line reason.
    #[error("{0}")]
    Refused(String),
    /// The change was proposed, but the primary changed or the decision took too long. The change
    /// may still be made.
    #[error(
        "the membership change has not been confirmed, but may still take effect; check the member list before \
         you retry"
    )]
    Unknown,
}
