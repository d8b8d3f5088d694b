//! Outages, and their impact on the leases in use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum number of outages in a response, which contains the most recent ones.
pub const OUTAGES_MAX: usize = 100;

/// A period without an active primary. The field names are also the keys in files and JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When the previous primary stopped being active.
    pub start_ms: u64,
    /// When a primary became active again.
    pub end_ms: u64,
    /// Whether the actual start may be later.
    pub start_estimated: bool,
    /// Shortest lease among the sessions open at the start. `None` if there were none.
    pub shortest_lease_ms: Option<u64>,
    /// How the outage's length compares with that lease.
    pub impact: Impact,
}

/// The impact of an outage on holders without a grace period. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Impact {
    /// The cluster had no sessions.
    NoSessions,
    /// Every lease was long enough.
    Harmless,
    /// The shortest lease was longer than the outage, but its remaining time may have been too short.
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
