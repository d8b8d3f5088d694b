//! Recovery of a dead client's work by a live client in the same group (L25).
//!
//! A client that dies may leave unfinished work under its exclusive locks. A live client repairs
//! that work from the dead client's log before another session gets the locks. The scheme is that
//! of Frangipani (Thekkath, Mann, Lee, SOSP 1997, section 4).

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ClientIdentity, LockName, NameError, SessionId};

/// How long a recovering session may stay silent, in service time, before the server reassigns the recovery. If all
/// sessions in a group have declined, the server waits this long before asking them again.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of [`crate::Notice::Recover`] notices in one keep-alive response.
pub const RECOVERIES_MAX: usize = 16;

/// The name of a recovery group ("volume-7"). The rules of [`LockName`] apply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupName(LockName);

impl GroupName {
    /// Creates a name from a string.
    ///
    /// # Errors
    /// Fails if the string is not a valid [`LockName`].
    pub fn new(name: impl AsRef<str>) -> Result<Self, NameError> {
        LockName::new(name).map(GroupName)
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A session's membership of a recovery group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryGroup {
    /// Name of the group. The server can ask the session to recover dead sessions of this group.
    pub name: GroupName,
    /// Whether the session's exclusive locks are retained after it dies, until another session in the group has
    /// recovered it.
    pub required: bool,
}

/// The exclusive right to recover one dead session. It is the number of the op that assigned the recovery, so later
/// assignments have higher tokens. It is below 2^53.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecoveryToken(pub u64);

impl fmt::Display for RecoveryToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A dead session that the receiver of this message must recover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadSession {
    /// The dead session.
    pub session: SessionId,
    /// Right to recover the session.
    pub token: RecoveryToken,
    /// Group of the session.
    pub group: GroupName,
    /// Identity of the dead client.
    pub identity: ClientIdentity,
}

/// A session's report on a recovery that it was assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryReport {
    /// The reporting session.
    pub session: SessionId,
    /// The dead session.
    pub dead: SessionId,
    /// Token from the assignment.
    pub token: RecoveryToken,
    /// State of the recovery.
    pub step: RecoveryStep,
}

/// The state of a recovery. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// The recovery is still in progress. The session must report at least every [`RECOVERY_TIMEOUT`].
    Progress,
    /// The dead client's work is repaired and durable, so the server frees the locks.
    Recovered,
    /// The session cannot recover the dead one, so the server asks the next session.
    Declined,
}

/// The answer to a [`RecoveryReport`]. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryAnswer {
    /// The server has recorded the report.
    Accepted,
    /// The recovery is not assigned to this session, which must stop working on it.
    NotAssigned,
}

/// An unfinished recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRecovery {
    /// Group of the dead session.
    pub group: GroupName,
    /// Session that the recovery is assigned to. `None` if the group has no live session, or if all
    /// of them have declined and the server will ask again.
    pub by: Option<Recoverer>,
}

/// A session that is recovering a dead one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recoverer {
    /// The live session.
    pub session: SessionId,
    /// Right to recover the dead session.
    pub token: RecoveryToken,
    /// Time until the server reassigns the recovery, in ms of service time. A report from this session resets the
    /// timer.
    pub patience_ms: u64,
}
