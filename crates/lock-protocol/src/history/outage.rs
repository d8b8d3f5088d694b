//! A time in which no primary served, and what it meant for the leases in use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Most outages in an answer. It has the latest ones.
pub const OUTAGES_MAX: usize = 100;

/// A time in which no primary served. The fields are also the keys in files and in JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Time at which the last primary stopped serving.
    pub start_ms: u64,
    /// Time at which a primary served again.
    pub end_ms: u64,
    /// Whether the true start can be later.
    pub start_estimated: bool,
    /// Shortest lease of the sessions at the start. `None` without sessions.
    pub shortest_lease_ms: Option<u64>,
    /// Length of the outage, compared with that lease.
    pub impact: Impact,
}

/// What an outage meant for the holders without an outage grace. Variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Impact {
    /// The cluster had no sessions.
    NoSessions,
    /// Each lease was long enough.
    Harmless,
    /// The shortest lease was longer than the outage, but its rest may have been too short.
    LeaseAtRisk,
    /// The outage was longer than the shortest lease.
    LeaseExceeded,
}

impl Outage {
    /// Time from the start to the end.
    pub fn duration_ms(&self) -> u64 {
        self.end_ms.saturating_sub(self.start_ms)
    }
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Impact::NoSessions => "no sessions were open, so no locks were lost",
            Impact::Harmless => "short enough that no leases expired",
            Impact::LeaseAtRisk => {
                "the shortest lease may have expired, so clients without an outage grace period may have lost locks"
            }
            Impact::LeaseExceeded => {
                "longer than the shortest lease in use, so clients with that lease lost their locks unless they had \
                 an outage grace period"
            }
        })
    }
}
