//! The durability modes. All members of a cluster must use the same one.

use std::fmt;
use std::str::FromStr;

/// What the log and the snapshots survive. Promises, votes and views are in files in every mode.
///
/// The `full-ss` and `epoch-ss` modes are named after the crash models of JPaxos (Kończak et al., *Recovery algorithms
/// for Paxos-based state machine replication*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// The log and snapshots are in the data directory: in persistent memory if there is any, and otherwise in files.
    #[default]
    Nvm,
    /// The log and snapshots are always in files. Each batch is written and flushed.
    FullSs,
    /// The log and snapshots are in process memory. Each start is a new incarnation, which copies them from the others.
    EpochSs,
    /// The log and snapshots are in the host's shared memory, so they survive a process crash. A second host, the
    /// mirror, has a copy of everything that the member acknowledges. After a host crash, the member restores that copy
    /// and keeps its incarnation. If the copy is lost too, the member starts as in `EpochSs`. A commit waits for the
    /// mirrors, so it needs at least one member more than a majority.
    Ring,
}

impl Durability {
    /// All modes.
    pub const ALL: [Durability; 4] = [Durability::Nvm, Durability::FullSs, Durability::EpochSs, Durability::Ring];

    /// Whether the log and snapshots are in memory, so that they are lost if all hosts fail at once.
    pub fn is_volatile(self) -> bool {
        matches!(self, Durability::EpochSs | Durability::Ring)
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Durability::Nvm => "nvm",
            Durability::FullSs => "full-ss",
            Durability::EpochSs => "epoch-ss",
            Durability::Ring => "ring",
        })
    }
}

impl FromStr for Durability {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let names = Durability::ALL.map(|mode| mode.to_string()).join(", ");
        Durability::ALL
            .into_iter()
            .find(|mode| mode.to_string().eq_ignore_ascii_case(name))
            .ok_or_else(|| format!("'{name}' is not a durability mode; choose one of {names}"))
    }
}
