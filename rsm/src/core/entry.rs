//! Log entries.

use serde::{Deserialize, Serialize};

use crate::Viewstamp;

/// A batch of ops, or the barrier of a view.
///
/// Two entries with the same viewstamp are identical, because a primary assigns each op number in its view only once
/// (S8). Two logs that share a viewstamp are therefore identical up to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The view that ordered the entry, and the number of its *last* op.
    pub viewstamp: Viewstamp,
    /// The viewstamp of the entry before it. The first op is `previous.op + 1`.
    pub previous: Viewstamp,
    /// The ops.
    pub payload: Payload,
}

/// The ops of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// The first entry of a view. It takes one op number and has no effect on the state. When it is
    /// committed, everything before it is committed too (S3).
    Barrier,
    /// Commands for the state machine, one op each.
    Batch(#[serde(with = "crate::core::byte_strings::many")] Vec<Vec<u8>>),
}

/// Approximate size of an entry besides its commands, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;

impl Entry {
    /// The number of the first op.
    pub fn first_op(&self) -> u64 {
        self.previous.op + 1
    }

    /// The number of ops.
    pub fn op_count(&self) -> usize {
        match &self.payload {
            Payload::Barrier => 1,
            Payload::Batch(commands) => commands.len(),
        }
    }

    /// Whether the entry's numbers are consistent. Used to validate entries from peers and media.
    pub fn is_sound(&self) -> bool {
        let ops = self.op_count() as u64;
        ops > 0
            && self.viewstamp.view >= self.previous.view
            && self.previous.op.checked_add(ops) == Some(self.viewstamp.op)
            && (self.payload != Payload::Barrier || self.viewstamp.view > self.previous.view)
    }

    /// Approximate size in memory and on the medium, in bytes.
    pub fn size_bytes(&self) -> usize {
        let commands = match &self.payload {
            Payload::Barrier => 0,
            Payload::Batch(commands) => commands.iter().map(|command| command.len() + 8).sum(),
        };
        ENTRY_OVERHEAD_BYTES + commands
    }
}
