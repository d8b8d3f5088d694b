//! Handles the server's answers to requests about a lock.
//!
//! An answer is applied if the current state is waiting for it. The lock then *settles*: it serves waiters or sends a
//! request.

use lock_protocol::{FencingToken, Mode, Outcome, RequestNumber, Requeued};

use super::notices::may_keep;
use super::{AcquireRefusal, CachedLock, Effect, FirstTurn, Grant, LocalWaiter, State, Step};

impl<W> CachedLock<W> {
    /// Handles a new grant, and serves the waiters. If another session wants the lock, the grant yields immediately.
    pub(super) fn accept_grant(
        &mut self,
        token: FencingToken,
        mode: Mode,
        others_waiting: bool,
        step: &mut Step<'_, W>,
    ) {
        if token <= self.highest_forced_token {
            // An operator ended this grant, and the notice arrived first. Settling requests a new one.
            self.state = State::Unknown;
            return self.settle(step);
        }

        // A revoke can arrive before its grant. It counts unless it lets the session keep the granted mode.
        let early_revoke = self.early_revoke.take();
        let yielding = if let Some((revoked, target)) = early_revoke
            && revoked == token
            && !may_keep(target, mode)
        {
            Some(self.new_yielding(target, step.now_ns, FirstTurn::Owed))
        } else if others_waiting {
            Some(self.new_yielding(None, step.now_ns, FirstTurn::Owed))
        } else {
            None
        };
        self.state = State::Held { grant: Grant { token, mode, used: false }, yielding };
        self.last_used_ns = step.now_ns;
        self.settle(step);
    }

    /// Handles the answer to a request, or to a queued acquire that was resent. An answer counts only if the state is
    /// waiting for its number, so a late or duplicate one changes nothing (L13).
    pub fn on_outcome(&mut self, answered: RequestNumber, outcome: Outcome, step: &mut Step<'_, W>) {
        self.passed_release.take_if(|release| *release == answered);
        match self.state.clone() {
            State::Asking { number, mode, .. } if number == answered => self.on_acquire(number, mode, outcome, step),
            State::Claiming(claim) if claim.number == answered => self.on_claim(claim, outcome, step),
            State::Cancelling { acquire, cancel } => self.on_cancel(acquire, cancel, answered),
            State::Releasing { number, token, requeue } if number == answered => {
                self.on_release(number, token, requeue, outcome, step);
            }
            State::Downgrading { number, grant, revoked } if number == answered => {
                self.on_downgrade(grant, revoked, &outcome, step.now_ns);
            }
            State::Upgrading { number, grant, revoked } if number == answered => {
                self.on_upgrade(grant, revoked, &outcome, step);
            }
            _ => return,
        }
        self.settle(step);
    }

    /// Handles an answer while the client is cancelling its acquire. `acquire` and `cancel` are the unanswered
    /// requests. The outcome does not matter, because a cancel that arrives after the grant ends that grant (L12).
    fn on_cancel(
        &mut self,
        mut acquire: Option<RequestNumber>,
        mut cancel: Option<RequestNumber>,
        answered: RequestNumber,
    ) {
        if acquire == Some(answered) {
            acquire = None;
        }
        if cancel == Some(answered) {
            cancel = None;
        }

        // The lock may send its next request only after both answers (L13).
        let has_both_answers = acquire.is_none() && cancel.is_none();
        self.state = if has_both_answers { State::Unknown } else { State::Cancelling { acquire, cancel } };
    }

    /// Handles the answer to a downgrade. `revoked` means that the client has to give up the shared grant too.
    fn on_downgrade(&mut self, before: Grant, revoked: bool, outcome: &Outcome, now_ns: u64) {
        let grant = Grant { mode: Mode::Shared, ..before };
        let is_still_held = *outcome == Outcome::Downgraded && grant.token > self.highest_forced_token;
        if !is_still_held {
            return self.on_grant_unknown_to_server(grant);
        }

        let yielding = if revoked { Some(self.new_yielding(None, now_ns, FirstTurn::NotOwed)) } else { None };
        self.state = State::Held { grant, yielding };
    }

    /// The server has put this acquire into the lock's queue.
    fn on_queued(&mut self, number: RequestNumber, mode: Mode, step: &mut Step<'_, W>) {
        let is_first_answer = self.queued().is_none();
        self.state = State::Asking { number, mode, queued: true };
        // A revoke overtook this answer, so the server has probably granted the acquire since. If the resent acquire is
        // queued too, the revoke was for an earlier grant.
        if is_first_answer && self.early_revoke.is_some() {
            step.outbox.ask_again(number, self.name.clone(), mode);
        }
    }

    fn on_acquire(&mut self, number: RequestNumber, mode: Mode, outcome: Outcome, step: &mut Step<'_, W>) {
        match outcome {
            Outcome::Granted { token, others_waiting } => self.accept_grant(token, mode, others_waiting, step),
            Outcome::Queued => self.on_queued(number, mode, step),
            // The acquire overtook a release, or the session has a grant that the client does not know about. Instead
            // of using this grant, the client releases it and requests a new one.
            Outcome::AlreadyHeld { token, .. } => {
                self.release(token, self.wanted_mode(), step);
            }
            Outcome::LimitReached { limit } => self.on_refused(&AcquireRefusal::Limit(limit), step),
            Outcome::Denied { reason } => self.on_refused(&AcquireRefusal::Denied(reason), step),
            // The place in the queue is gone. Settling requests a new one.
            _ => self.state = State::Unknown,
        }
    }

    fn on_refused(&mut self, refusal: &AcquireRefusal, step: &mut Step<'_, W>) {
        self.reject_waiters(refusal, step);
        // A resent acquire may still have its place in the queue, or a grant. Settling cancels it.
        if self.queued().is_none() {
            self.state = State::Unknown;
        }
    }

    /// Handles the answer to a release. `requeue` is the mode in which that request asked for the lock again.
    fn on_release(
        &mut self,
        number: RequestNumber,
        token: FencingToken,
        requeue: Option<Mode>,
        outcome: Outcome,
        step: &mut Step<'_, W>,
    ) {
        match (outcome, requeue) {
            (Outcome::Released { requeued: Some(Requeued::Queued) }, Some(mode)) => self.on_queued(number, mode, step),
            (Outcome::Released { requeued: Some(Requeued::Granted { token, others_waiting }) }, Some(mode)) => {
                self.accept_grant(token, mode, others_waiting, step);
            }
            // The server rejected a transfer, so the session still has the grant.
            (Outcome::LimitReached { .. } | Outcome::Denied { .. }, None) => {
                self.release(token, self.wanted_mode(), step)
            }
            (Outcome::LimitReached { limit }, _) => {
                self.reject_waiters(&AcquireRefusal::Limit(limit), step);
                self.release(token, None, step);
            }
            // The server never denies a release, only the acquire that it carries.
            (Outcome::Denied { reason }, _) => {
                self.reject_waiters(&AcquireRefusal::Denied(reason), step);
                self.release(token, None, step);
            }
            // Released, or not held. If the server still regards the session as the holder, it
            // sends a revoke, and the client answers with a release.
            _ => self.state = State::Unknown,
        }
    }

    fn reject_waiters(&mut self, refusal: &AcquireRefusal, step: &mut Step<'_, W>) {
        // A set's rejected request also asked for other locks, so it says nothing about the later waiters. Each claimer
        // gets its own answer.
        let first = self.claimer_count();
        let refused = if self.assembling_set.is_some() { 1.max(first) } else { self.waiters.len() };
        for LocalWaiter { waiter, .. } in self.waiters.drain(first..refused.min(self.waiters.len())) {
            step.effects.push(Effect::Refuse { waiter, refusal: refusal.clone() });
        }
    }
}
