//! Simulated operators, who read the lock table and end the grants that they see there, either immediately or much
//! later.

use lock_protocol::{FencingToken, ForceRelease, LockName, Query, QueryAnswer};
use lock_server::machine::Op;

use super::LockEvent;
use super::calls::{CallRequest, Caller};
use crate::simulator::world::{Event, World};

/// Maximum number of grants that an operator remembers.
const REMEMBERED_MAX: usize = 8;
/// Probability that an operator acts immediately on what it read, per million.
const ACT_AT_ONCE_CHANCE: u64 = 500_000;

/// What the operators have read.
#[derive(Debug, Default)]
pub(crate) struct Operators {
    grants: Vec<(LockName, FencingToken)>,
    /// The last name on the previous page, if there are more pages.
    after: Option<LockName>,
}

impl World {
    /// Performs an operator's action, and schedules the next one.
    pub(crate) fn on_operator(&mut self) {
        if !self.faults_enabled {
            return;
        }
        let Some(every_us) = self.plan.locks.others.operators_every_us else { return };
        let wait = self.lock_dice.log_uniform(every_us);
        self.schedule(wait, Event::Lock(LockEvent::Operator));
        let force = self.plan.locks.others.force;
        if self.lock_dice.chance(force) {
            return self.operator_force_releases();
        }
        let query = match self.lock_dice.below(10) {
            _ if self.should_interfere() => Query::Kept { after: None, limit: *self.feature_dice.pick(&[1, 2, 1_000]) },
            0..5 => self.draw_page(),
            5..9 => Query::Inspect { name: self.draw_name() },
            _ => Query::Forced { name: self.draw_name() },
        };
        // Happens on about every fortieth action, as it would after an upgrade. This draws no random number, so other
        // runs are unaffected.
        let upgrades = matches!(query, Query::Forced { .. }) && self.now.is_multiple_of(4);
        self.call(Caller::Operator, CallRequest::Op(if upgrades { Op::EnableTeams } else { Op::Read(query) }));
    }

    fn draw_name(&mut self) -> LockName {
        self.lock_dice.pick(&self.locks.names).clone()
    }

    fn draw_page(&mut self) -> Query {
        let too_long = "x".repeat(LockName::MAX_BYTES + 1);
        let prefix = *self.lock_dice.pick(&["", "", "lock/", "lock/1", "stranger/", "none/", "\n", &too_long]);
        let after = self.locks.operators.after.take().filter(|_| prefix.is_empty());
        let after = if self.lock_dice.chance(200_000) { Some(self.draw_name()) } else { after };
        Query::Locks { prefix: prefix.to_owned(), after, limit: *self.lock_dice.pick(&[0, 1, 2, 1_000]) }
    }

    pub(super) fn operator_reads(&mut self, answer: QueryAnswer) {
        let entries = match answer {
            QueryAnswer::Locks { entries, more } => {
                self.locks.operators.after = if more { entries.last().map(|entry| entry.name.clone()) } else { None };
                entries
            }
            QueryAnswer::Inspect(entry) => vec![entry],
            QueryAnswer::Forced(_) | QueryAnswer::Kept { .. } => return,
        };
        let grants = entries
            .into_iter()
            .flat_map(|entry| entry.holders.into_iter().map(move |holder| (entry.name.clone(), holder.token)));
        let known = &mut self.locks.operators.grants;
        known.extend(grants);
        known.drain(..known.len().saturating_sub(REMEMBERED_MAX));
        let force = self.plan.locks.others.force;
        if self.faults_enabled && self.lock_dice.chance(force) && self.lock_dice.chance(ACT_AT_ONCE_CHANCE) {
            self.operator_force_releases();
        }
    }

    /// Ends a grant. Sometimes it repeats a request, or uses a wrong token.
    fn operator_force_releases(&mut self) {
        let known = &self.locks.operators.grants;
        let Some((name, token)) = self.lock_dice.pick_or_none(known).cloned() else { return };
        let wrong = u64::from(self.lock_dice.chance(50_000));
        let now = self.plan.locks.others.force_now;
        let now = self.lock_dice.chance(now);
        if self.should_interfere() {
            let token = FencingToken(token.0 + wrong);
            return self.call(Caller::Operator, CallRequest::Op(Op::ForceKept { name, token }));
        }
        let force = ForceRelease { name, token: FencingToken(token.0 + wrong), now };
        self.call(Caller::Operator, CallRequest::Op(Op::ForceRelease(force)));
    }
}
