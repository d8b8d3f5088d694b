//! Giving a grant back: the revoke hook runs first, and then the client releases or downgrades the
//! lock.

use lock_protocol::{Command, FencingToken, Mode};

use super::{CachedLock, Effect, Grant, State, Step};

impl<W> CachedLock<W> {
    /// Runs the revoke hook if the grant has been used. After the hook, the client keeps the lock in mode `to`, or
    /// releases it if `to` is `None`.
    pub(super) fn flush(&mut self, grant: Grant, to: Option<Mode>, step: &mut Step<'_, W>) {
        self.state = State::Flushing { grant, to, revoked: to.is_none() };
        if grant.used {
            step.effects.push(Effect::Flush { from: grant.mode, to, token: grant.token });
        } else {
            self.on_flushed(grant.token, step);
        }
    }

    /// Called when the hook has succeeded, so that the lock can be given back, or when the hook has stopped after an
    /// operator ended the grant.
    pub fn on_flushed(&mut self, token: FencingToken, step: &mut Step<'_, W>) {
        if let State::Forced { hook, .. } = &mut self.state {
            hook.take_if(|running| *running == token);
            return self.settle(step);
        }
        if self.state == (State::Ending { hook: Some(token) }) {
            self.state = State::Ending { hook: None };
            return self.end_stale_user();
        }
        let State::Flushing { grant, to, revoked } = self.state else { return };
        if grant.token != token {
            return;
        }
        match to {
            None => self.release(token, self.wanted_mode(), step),
            Some(_) => {
                let number = step.outbox.send(Command::Downgrade { name: self.name.clone(), token });
                self.state = State::Downgrading { number, grant, revoked };
            }
        }
    }

    pub(super) fn release(&mut self, token: FencingToken, requeue: Option<Mode>, step: &mut Step<'_, W>) {
        debug_assert!(!self.has_users(), "a user relies on {} (L28)", self.name);
        let (number, requeue) = match self.send_transfer(token, step) {
            Some(number) => (number, None),
            None => (step.outbox.send(Command::Release { name: self.name.clone(), token, requeue }), requeue),
        };
        self.state = State::Releasing { number, token, requeue };
        self.reuse.end_trial(false);
        self.forget_unused_guarantee();
    }

    /// Whether a hook is running for this lock, or has failed and will run again.
    pub fn is_flushing(&self) -> bool {
        matches!(self.state, State::Flushing { .. } | State::Forced { hook: Some(_), .. })
    }

    /// Whether the hook may run for this grant. False if an operator has ended the grant, or it has ended with the
    /// session.
    pub fn is_to_flush(&self, token: FencingToken) -> bool {
        matches!(self.state, State::Flushing { grant, .. } if grant.token == token)
    }
}
