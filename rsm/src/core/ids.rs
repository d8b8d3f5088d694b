//! Identifiers. Each has its own type, so they cannot be confused.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::core::view::Fnv;

/// A member's number, chosen by the operator. It stays the same when the member loses its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId(pub u64);

/// One lifetime of a member's store: a random number that is chosen when the store is formatted. A
/// member that has lost its log or its promises gets a new incarnation, which counts only after a
/// view lists it (S10).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u128);

/// A cluster's id: 64 random bits and a hash of the cluster's name. 0 means that no cluster is
/// known.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

/// The position of an entry in the log: the view that ordered it, and the number of its last op.
/// Viewstamps are ordered by view, then by op.
///
/// Op numbers run consecutively across all views. The default, (0, 0), is the viewstamp before the first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Viewstamp {
    /// The number of the view.
    pub view: u64,
    /// The number of the op.
    pub op: u64,
}

impl Incarnation {
    /// Stands for a store that does not exist yet. No member sends messages under it.
    pub const NONE: Incarnation = Incarnation(0);
    /// Like [`Incarnation::NONE`], for a member that may still have a store from before the cluster was restored.
    pub const BEFORE_RESTORE: Incarnation = Incarnation(1 << 127);
    /// Maximum number of member lists that a placeholder describes. Its other 64 bits distinguish it from a random
    /// incarnation.
    pub const RESTORE_LISTS_MAX: usize = 8;

    /// Like [`Incarnation::BEFORE_RESTORE`], with one byte for each member list of the restore. The application
    /// interprets the bytes.
    pub fn before_restore(lists: [u8; Self::RESTORE_LISTS_MAX]) -> Incarnation {
        Incarnation(Self::BEFORE_RESTORE.0 | u128::from(u64::from_le_bytes(lists)))
    }

    /// The argument of [`Incarnation::before_restore`], or `None` for any other incarnation.
    pub fn restore_lists(self) -> Option<[u8; Self::RESTORE_LISTS_MAX]> {
        u64::try_from(self.0 ^ Self::BEFORE_RESTORE.0).ok().map(u64::to_le_bytes)
    }

    /// Whether a slot with this incarnation is waiting for its first store.
    pub(crate) fn is_placeholder(self) -> bool {
        self == Incarnation::NONE || self.restore_lists().is_some()
    }
}

impl ClusterId {
    /// The id of a new cluster.
    pub(crate) fn new(random: u64, name: &str) -> Self {
        ClusterId((u128::from(random) << 64) | u128::from(hash_of_name(name)))
    }

    /// Whether a cluster with this name can have this id.
    pub(crate) fn matches_name(self, name: &str) -> bool {
        self.0 as u64 == hash_of_name(name)
    }
}

fn hash_of_name(name: &str) -> u64 {
    let mut hash = Fnv::new();
    hash.bytes(name.as_bytes());
    hash.finish().max(1)
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", (self.0 >> 96) as u32)
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Viewstamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({}, {})", self.view, self.op)
    }
}
