//! Feature levels of the replicated state (L36).
//!
//! A *level* is the oldest [`wire::REVISION`] whose members can execute all ops in a log and read its snapshots. Each
//! op raises the state to the level that introduced it. Some ops behave differently at lower levels, and old logs are
//! replayed under those rules. The numbers are persisted, so they must never change.
//!
//! **Every view that this version serves is at level 10 from its first op**; see [`Machine::first_op_of_view`].
//! Handlers therefore never have to check whether a feature is enabled. That op is safe at any time, because members
//! only connect to members that understand it.

use super::{Machine, Op};

/// Locks and sessions.
pub const FIRST: u32 = 0;
/// Published values.
pub const VALUES: u32 = 1;
/// Permits and marks.
pub const PERMITS: u32 = 4;
/// Owners, quotas, evictions and run outcomes.
pub const TEAMS: u32 = 6;
/// Transfers, schedule changes and token raises.
pub const TRANSFERS: u32 = 7;
/// Reservations.
pub const RESERVATIONS: u32 = 10;
/// The highest level of any op.
pub const HIGHEST: u32 = RESERVATIONS;

/// The oldest server version that can run a state at this level.
pub(crate) fn oldest_version(level: u32) -> &'static str {
    match level {
        FIRST => "0.1.0",
        VALUES..PERMITS => "0.1.1",
        PERMITS..TEAMS => "0.1.2",
        TEAMS => "0.1.3",
        TRANSFERS..RESERVATIONS => "0.1.4",
        RESERVATIONS.. => "0.1.7",
    }
}

impl Machine {
    /// The op that must precede all others in a view, given the state after all earlier views. It raises the level to
    /// 10, and raises clock tokens to the majority's wall-clock time.
    ///
    /// Only a new cluster follows the `tokens` setting. Any other keeps its kind of tokens, because its users may store
    /// them in 32 bits. A cluster counts as new until it has executed an op, so it has not issued any tokens. This is a
    /// property of the replicated state, so it holds for whichever member becomes primary first, and never for a
    /// restored cluster.
    pub(crate) fn first_op_of_view(&self, wants_clock_tokens: bool, majority_time_us: u64) -> Option<Op> {
        let is_new = self.applied_op == 0;
        let follows_clock = self.has_clock_tokens() || (is_new && wants_clock_tokens);
        let floor = follows_clock.then_some(majority_time_us);
        if self.needed_revision() < RESERVATIONS {
            return Some(Op::EnableLevel10 { floor });
        }
        floor.map(|floor| Op::RaiseTokens { floor })
    }

    /// The level of the state.
    pub fn needed_revision(&self) -> u32 {
        // Each flag says that the log has contained an op of that level. The highest one wins.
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

    /// Raises the state to an op's level before the op is executed. Only storing a value raises it to [`VALUES`].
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
