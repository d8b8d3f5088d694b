//! The durability modes. All members of a cluster need the same one.

use std::fmt;
use std::str::FromStr;

/// What the log and the snapshots survive. Promises, votes and views are in files in every mode.
///
/// The modes `full-ss` and `epoch-ss` are named after the crash models of JPaxos (Kończak et al.,
/// *Recovery algorithms for Paxos-based state machine replication*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Log and snapshots are in the data directory, in persistent memory if there is any, otherwise
    /// in files.
    #[default]
    Nvm,
    /// Log and snapshots are always in files. Each batch is written and flushed.
    FullSs,
    /// Log and snapshots are in the memory of the process. Each start is a new incarnation, which
    /// copies them from the others.
    EpochSs,
    /// Log and snapshots are in the shared memory of the host, so a crash of the process does not
    /// lose them. A second host, the mirror, has a copy of everything that the member acknowledges.
    /// After a crash of its host the member restores that copy and keeps its incarnation. If the
    /// copy is lost too, the member starts as in `EpochSs`. A commit waits for the mirrors, so it
    /// needs at least one member more than a majority.
    Ring,
}

impl Durability {
    /// All modes.
    pub const ALL: [Durability; 4] = [Durability::Nvm, Durability::FullSs, Durability::EpochSs, Durability::Ring];

    /// Whether log and snapshots are in memory, so that a failure of all hosts at once loses them.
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
