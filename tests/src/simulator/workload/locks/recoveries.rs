//! Recovery of dead sessions, and the operators and strangers that interfere with it.

use lock_client::cores::RecoveryEffect;
use lock_protocol::{RecoveryReport, RecoveryStep, RecoveryToken, SessionEnd, SessionId};
use lock_server::machine::Op;

use super::calls::{CallRequest, Caller};
use super::{ClientRun, LockEvent};
use crate::simulator::invariants::Check;
use crate::simulator::world::{Event, World};

impl World {
    /// Starts or stops the recovery hook.
    pub(super) fn on_recovery_effect(&mut self, client: usize, effect: RecoveryEffect) {
        let it = &mut self.locks.clients[client];
        let run = it.run;
        let Some(opened) = it.opened_mut() else { return };
        match effect {
            RecoveryEffect::Start(dead) => {
                let (dead, token) = (dead.session, dead.token);
                opened.hooks.insert((dead, token));
                let wait = self.feature_dice.log_uniform(self.plan.locks.features.hook_us);
                self.schedule(wait, Event::Lock(LockEvent::Recovered { client, run, dead, token }));
                self.invariants.counters.hit("recoveries begun");
            }
            RecoveryEffect::Stop(dead, token) => {
                if opened.hooks.remove(&(dead, token)) {
                    self.invariants.counters.hit("recoveries stopped");
                }
            }
        }
    }

    /// Called when the recovery hook returns, having either recovered the dead session or failed.
    pub(crate) fn on_recovery_hook_returned(
        &mut self,
        client: usize,
        run: ClientRun,
        dead: SessionId,
        token: RecoveryToken,
    ) -> Check {
        let fails = self.faults_enabled && self.feature_dice.chance(self.plan.locks.features.hook_fails);
        let it = &mut self.locks.clients[client];
        if it.run != run {
            return Ok(());
        }
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        if !opened.hooks.remove(&(dead, token)) {
            return Ok(());
        }
        opened.session.on_recovery_hook_ended(dead, token, !fails);
        let session = opened.session.id();
        self.trace.note(self.now, [33, dead.0, token.0], || {
            format!("  client {client}: the hook for session {dead} (right {token}) ends, fails {fails}")
        });
        if !fails {
            self.invariants.hook_ended(session, dead, token);
        }
        self.advance_client(client)
    }

    /// Whether an operator or a stranger should now interfere with what dead sessions left behind.
    pub(super) fn should_interfere(&mut self) -> bool {
        self.feature_dice.chance(self.plan.locks.features.interferes)
    }

    /// A stranger reports on a recovery without having done anything, or ends its session.
    pub(super) fn stranger_interferes(&mut self, stranger: usize, session: SessionId) {
        let caller = Caller::Stranger(stranger, self.locks.strangers[stranger].sessions_requested());
        let rights = self.invariants.locks.retained.rights();
        let op = match self.feature_dice.pick_or_none(&rights).copied() {
            Some((dead, token)) => {
                let steps =
                    [RecoveryStep::Recovered, RecoveryStep::Recovered, RecoveryStep::Declined, RecoveryStep::Progress];
                let step = *self.feature_dice.pick(&steps);
                if step == RecoveryStep::Recovered {
                    // Strangers write no log, so there is nothing to recover.
                    self.invariants.hook_ended(session, dead, token);
                }
                Op::Recovery(RecoveryReport { session, dead, token, step })
            }
            None => {
                let end = *self.feature_dice.pick(&[SessionEnd::Flushed, SessionEnd::Abandoned]);
                Op::End { session, end }
            }
        };
        self.call(caller, CallRequest::Op(op));
    }
}
