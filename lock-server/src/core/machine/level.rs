//! The levels of the state (L36).
//!
//! A *level* is the oldest [`wire::REVISION`] whose members can execute all ops of a log and read its snapshots. Each
//! op raises the state to the level that introduced it. Some ops act differently at lower levels, and old logs replay
//! through those rules. The numbers are stored, so they never change.

use super::Machine;

/// Locks and sessions.
pub const FIRST: u32 = 0;
/// Published values.
pub const VALUES: u32 = 1;
/// Permits and marks.
pub const PERMITS: u32 = 4;
/// Owners, quotas, evictions and the outcomes of runs.
pub const TEAMS: u32 = 6;
/// Transfers, changes of a schedule, and raises of the tokens.
pub const TRANSFERS: u32 = 7;
/// Reservations.
pub const RESERVATIONS: u32 = 10;

impl Machine {
    /// The level of the state.
    pub fn needed_revision(&self) -> u32 {
        // Each flag says that the log has had an op of that level. The newest one decides.
        if self.has_level_10 {
            return RESERVATIONS;
        }
        if self.sessions.has_level_7 {
            return TRANSFERS;
        }
        if self.has_teams_enabled {
            return TEAMS;
        }
        if self.has_permits_enabled {
            return PERMITS;
        }
        if self.has_published { VALUES } else { FIRST }
    }

    /// Raises the state to the level of an op, before it is executed. Only a stored value raises it to [`VALUES`].
    pub(super) fn raise_level(&mut self, level: u32) {
        if level >= TEAMS {
            self.enable_teams();
        } else if level >= PERMITS {
            self.enable_permits();
        }
        self.sessions.has_level_7 |= level >= TRANSFERS;
        self.has_level_10 |= level >= RESERVATIONS;
    }
}
