//! Injected bugs for the lock client. Each alters what the real client receives, or what it reports to its users.
//!
//! Without a bug, each function here behaves like the real client.

use std::time::Duration;

use lock_client::LockGuard;
use lock_client::cores::{Clocks, GuardKey, SimulatedClient};
use lock_protocol::{FencingToken, Notice, Outcome, Question};

use super::Packet;
use crate::simulator::mutation::{Bug, Mutation};

/// Fencing tokens are below this value.
const TOKEN_END: u64 = 1 << 53;

/// A lock client bug. The L and C numbers refer to the rules in `lock-protocol` and in the library contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientBug {
    /// L13: the client uses a lock for which it is only queued.
    UsesQueued,
    /// L16: the client ignores revokes.
    IgnoresRevokes,
    /// L17: the client releases a lock without running the revoke hook.
    ReleasesUnflushed,
    /// L28: a guard reports ten times its actual validity.
    OverstatesValidity,
    /// L32: the client ignores the interval over which the primary asks it to spread its reconnects.
    Stampedes,
    /// L45: the client reports a lock as in use when it has merely cached it.
    CachedIsInUse,
    /// C14: a suspended client ignores that an operator has released its lock by force.
    GraceIgnoresForce,
    /// Users see fencing tokens that decrease instead of increasing.
    TokensFall,
}

impl Mutation {
    /// The packet as the client understands it. `now` is the true time in µs.
    pub(super) fn distort_packet(self, mut packet: Packet, is_suspended: bool, now: u64) -> Packet {
        let Some(Bug::Client(bug)) = self.bug() else { return packet };
        let is_heard = |notice: &Notice| match notice {
            Notice::Revoke { .. } => bug != ClientBug::IgnoresRevokes,
            Notice::Forced { .. } => bug != ClientBug::GraceIgnoresForce || !is_suspended,
            _ => true,
        };
        match &mut packet {
            Packet::Submitted(_, _, Ok(outcomes)) if bug == ClientBug::UsesQueued => {
                for outcome in outcomes.iter_mut().filter(|outcome| **outcome == Outcome::Queued) {
                    *outcome = Outcome::Granted { token: FencingToken(now), others_waiting: true };
                }
            }
            Packet::Notices(Ok(sessions)) => {
                for session in sessions {
                    session.notices.retain(is_heard);
                }
            }
            Packet::Renewed(Ok(answer)) => {
                for renewed in answer.renewed.answers.iter_mut().flat_map(|(_, answer)| answer) {
                    renewed.notices.retain(is_heard);
                }
                if bug == ClientBug::Stampedes {
                    answer.renewed.load.spread_ms = 0;
                }
            }
            _ => {}
        }
        packet
    }

    /// Whether the client completes each call of the revoke hook without running it.
    pub(super) fn skips_revoke_hook(self) -> bool {
        self.is(Bug::Client(ClientBug::ReleasesUnflushed))
    }

    /// How long the guard claims to be valid.
    pub(super) fn valid_for(self, guard: &LockGuard) -> Duration {
        let left = guard.valid_for();
        if self.is(Bug::Client(ClientBug::OverstatesValidity)) { 10 * left } else { left }
    }

    /// Whether the client reports the lock in this question as in use.
    pub(crate) fn reports_in_use(self, session: &mut SimulatedClient, clocks: Clocks, question: &Question) -> bool {
        let is_cached = || session.look(&question.name, |lock| lock.is_idle()) == Some(true);
        if self.is(Bug::Client(ClientBug::CachedIsInUse)) && is_cached() {
            return true;
        }
        session.answer(clocks, std::slice::from_ref(question)) == [question.number]
    }

    /// The guard as its user sees it.
    pub(crate) fn shown(self, mut guard: GuardKey) -> GuardKey {
        if self.is(Bug::Client(ClientBug::TokensFall)) {
            guard.token = FencingToken(TOKEN_END - guard.token.0);
        }
        guard
    }
}
