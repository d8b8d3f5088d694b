//! What the server answers to requests about a lock.

use lock_protocol::{FencingToken, Mode, Outcome, RequestNumber, Requeued};

use super::{AcquireRefusal, CachedLock, Effect, Grant, LocalWaiter, State, Step};
use crate::mutant::{self, Mutant};

impl<W> CachedLock<W> {
    pub(super) fn granted(&mut self, token: FencingToken, mode: Mode, others_waiting: bool, step: &mut Step<'_, W>) {
        if token <= self.forced {
            // An operator ended this grant, and the notice of that came first. Settling asks for a
            // new one.
            self.state = State::Unknown;
            return self.settle(step);
        }
        let target = match self.remembered.take() {
            Some((revoked, target)) if revoked == token && !target.is_some_and(|target| target.covers(mode)) => {
                Some(target)
            }
            _ => others_waiting.then_some(None),
        };
        let yielding = target.map(|target| self.yielding(target, step.now_ns, true));
        self.state = State::Held { grant: Grant { token, mode, used: false }, yielding };
        self.last_used_ns = step.now_ns;
        self.settle(step);
    }

    /// The answer to a request, or to a queued acquire that was repeated.
    pub fn on_outcome(&mut self, answered: RequestNumber, outcome: Outcome, step: &mut Step<'_, W>) {
        match self.state.clone() {
            State::Asking { number, mode, .. } if number == answered => self.on_acquire(number, mode, outcome, step),
            State::Claiming(claim) if claim.number == answered => self.on_claim(claim, outcome, step),
            State::Cancelling { acquire, .. }
                if acquire == Some(answered)
                    && matches!(outcome, Outcome::Granted { .. })
                    && mutant::is(Mutant::KeepsCancelledGrant) =>
            {
                self.on_acquire(answered, Mode::Shared, outcome, step);
            }
            State::Cancelling { acquire, cancel } => {
                let acquire = acquire.filter(|number| *number != answered);
                let cancel = cancel.filter(|number| *number != answered);
                self.state = match (acquire, cancel) {
                    (None, None) => State::Unknown,
                    _ => State::Cancelling { acquire, cancel },
                };
            }
            State::Releasing { number, token, requeue } if number == answered => {
                self.on_release(number, token, requeue, outcome, step);
            }
            State::Downgrading { number, grant, revoked } if number == answered => {
                let grant = Grant { mode: Mode::Shared, ..grant };
                if outcome == Outcome::Downgraded && grant.token > self.forced {
                    let yielding = revoked.then(|| self.yielding(None, step.now_ns, false));
                    self.state = State::Held { grant, yielding };
                } else {
                    self.on_unknown_to_server(grant);
                }
            }
            State::Upgrading { number, grant, revoked } if number == answered => {
                self.on_upgrade(grant, revoked, &outcome, step);
            }
            _ => return,
        }
        self.settle(step);
    }

    fn on_acquire(&mut self, number: RequestNumber, mode: Mode, outcome: Outcome, step: &mut Step<'_, W>) {
        match outcome {
            Outcome::Granted { token, others_waiting } => self.granted(token, mode, others_waiting, step),
            Outcome::Queued => {
                self.state = State::Asking { number, mode, queued: true };
                if self.remembered.is_some() {
                    step.outbox.ask_again(number, self.name.clone(), mode);
                }
            }
            // The session has a grant that the client does not know. The client does not use this
            // grant. It releases the grant and asks for a new one.
            Outcome::AlreadyHeld { token, mode } if mutant::is(Mutant::AcquireDuringRelease) => {
                self.granted(token, mode, false, step);
            }
            Outcome::AlreadyHeld { token, .. } => {
                self.release(token, self.wanted_mode(), step);
            }
            Outcome::LimitReached { limit } => self.on_refused(&AcquireRefusal::Limit(limit), step),
            Outcome::Denied { reason } => self.on_refused(&AcquireRefusal::Denied(reason), step),
            // The place in the queue is gone. Settling asks for a new one.
            _ => self.state = State::Unknown,
        }
    }

    fn on_refused(&mut self, refusal: &AcquireRefusal, step: &mut Step<'_, W>) {
        self.refuse(refusal, step);
        // A repeated acquire may still have its place or a grant. Settling cancels it.
        if self.queued().is_none() {
            self.state = State::Unknown;
        }
    }

    fn on_release(
        &mut self,
        number: RequestNumber,
        token: FencingToken,
        requeue: Option<Mode>,
        outcome: Outcome,
        step: &mut Step<'_, W>,
    ) {
        match (outcome, requeue) {
            (Outcome::Released { requeued: Some(Requeued::Queued) }, Some(mode)) => {
                self.state = State::Asking { number, mode, queued: true };
                if self.remembered.is_some() {
                    step.outbox.ask_again(number, self.name.clone(), mode);
                }
            }
            (Outcome::Released { requeued: Some(Requeued::Granted { token, others_waiting }) }, Some(mode)) => {
                self.granted(token, mode, others_waiting, step);
            }
            // The server has refused a transfer, so the session still has the grant.
            (Outcome::LimitReached { .. } | Outcome::Denied { .. }, None) => {
                self.release(token, self.wanted_mode(), step)
            }
            (Outcome::LimitReached { limit }, _) => {
                self.refuse(&AcquireRefusal::Limit(limit), step);
                self.release(token, None, step);
            }
            // The server never denies a release, only the acquire that it carries.
            (Outcome::Denied { reason }, _) => {
                self.refuse(&AcquireRefusal::Denied(reason), step);
                self.release(token, None, step);
            }
            // Released, or not held. If the server still regards the session as the holder, it
            // sends a revoke, and the client answers with a release.
            _ => self.state = State::Unknown,
        }
    }

    fn refuse(&mut self, refusal: &AcquireRefusal, step: &mut Step<'_, W>) {
        // The refused request of a set also asked for other locks, so it says nothing about the
        // later waiters. Each claimer gets an answer of its own.
        let first = self.claimers();
        let refused = if self.assembling.is_some() { 1.max(first) } else { self.waiters.len() };
        for LocalWaiter { waiter, .. } in self.waiters.drain(first..refused.min(self.waiters.len())) {
            step.effects.push(Effect::Refuse { waiter, refusal: refusal.clone() });
        }
    }
}
