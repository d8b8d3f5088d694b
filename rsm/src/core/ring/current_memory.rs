//! Which memory a member may continue with.
//!
//! One incarnation can have several complete memories, for example after the memory directory is changed, but only the
//! latest has everything that the member has acknowledged. So **a member uses only the memory that its data directory
//! records as current** (S14).

use crate::{Incarnation, MemoryId};

/// What a data directory says about its member's current memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CurrentMemory {
    /// Versions before 0.1.7 do not record a memory.
    Unnamed,
    Named(Incarnation, MemoryId),
    Unreadable,
}

impl CurrentMemory {
    /// Whether the incarnation must not use this memory. A record from an earlier incarnation excludes nothing.
    pub(crate) fn excludes(self, incarnation: Incarnation, memory: MemoryId) -> bool {
        match self {
            CurrentMemory::Unnamed => false,
            CurrentMemory::Named(owner, current) => owner == incarnation && current != memory,
            CurrentMemory::Unreadable => true,
        }
    }
}
