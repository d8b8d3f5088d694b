//! A lock that passes from one process to another (C13).
//!
//! A transfer is the release of a grant with a secret attached. It therefore comes after the end of the guard and the
//! revoke hook, and no local waiter uses the grant in between.
//!
//! A *claimer* is a waiter with a secret. Claimers wait ahead of all other waiters. **A claimer gets only the grant
//! that its secret obtained, and that grant serves no other user before it.** A ticket therefore yields at most one
//! guard. A failed claim leaves the session's place in the server's queue unchanged.

use lock_protocol::{Command, FencingToken, Mode, Outcome, RequestNumber, TicketSecret, TicketUse};

use super::{AcquireRefusal, CachedLock, Effect, GuardKey, LocalWaiter, State, Step, WaiterId, Want};
use crate::core::tickets::Transfer;

/// An unanswered claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) number: RequestNumber,
    secret: TicketSecret,
    /// The session's queued acquire. The server ends it if the claim succeeds.
    queued: Option<(RequestNumber, Mode)>,
}

impl<W> CachedLock<W> {
    /// Ends an exclusive acquisition, and parks the lock. If the guard is invalid, it releases the lock and returns
    /// false.
    pub(crate) fn transfer(&mut self, guard: GuardKey, transfer: TicketUse, step: &mut Step<'_, W>) -> bool {
        let is_valid = step.live && self.is_alive(guard);
        if is_valid {
            step.outbox.tickets.transfers.insert((self.name.clone(), guard.token), Transfer::Planned(transfer));
        }
        let term = self.end_grace(guard);
        self.end_uncached(term, guard.token, step);
        is_valid
    }

    /// Sends the transfer for this grant, if one is planned. The request does not ask for the lock again, so that a
    /// rejection affects no waiter.
    pub(super) fn send_transfer(&self, token: FencingToken, step: &mut Step<'_, W>) -> Option<RequestNumber> {
        let transfer = step.outbox.tickets.planned(&self.name, token)?;
        let number = step.outbox.send(Command::Release { name: self.name.clone(), token, requeue: None });
        step.outbox.tickets.unanswered_requests.insert(number, transfer);
        step.outbox.tickets.transfers.insert((self.name.clone(), token), Transfer::Requested(number));
        Some(number)
    }

    /// Queues a local user that has a ticket. It is answered by an effect of this step or a later one.
    pub(crate) fn claim(&mut self, secret: TicketSecret, waiter: W, step: &mut Step<'_, W>) -> WaiterId {
        // A claim would remove a set from all its queues, but the set's other locks would not find out.
        if self.assembling_set.is_some() && !self.is_abandoned_by_set() {
            step.effects.extend(self.waiters.pop_front().map(|set| Effect::Dissolve { waiter: set.waiter }));
        }
        let id = self.next_id();
        let want = Want::Claim(Box::new(secret));
        let since_ns = step.now_ns;
        let claimer = LocalWaiter { id, mode: Mode::Exclusive, want, needs_unread_token: false, since_ns, waiter };
        self.waiters.insert(self.claimer_count(), claimer);
        self.settle(step);
        id
    }

    /// Number of claimers at the front of the queue.
    pub(super) fn claimer_count(&self) -> usize {
        self.waiters.iter().take_while(|waiter| matches!(waiter.want, Want::Claim(_) | Want::Claimed)).count()
    }

    /// The index of the first claimer with this secret. It need not be the one that started the claim, because a user
    /// can give up during an outage and try again.
    fn claimer_index(&self, secret: TicketSecret) -> Option<usize> {
        self.waiters.iter().position(|waiter| matches!(&waiter.want, Want::Claim(own) if **own == secret))
    }

    /// Sends the first claimer's claim, or rejects claimers that cannot get the lock.
    pub(super) fn advance_claims(&mut self, step: &mut Step<'_, W>) {
        // The claimer has stopped waiting. If its claim was never sent, the ticket stays valid.
        if let State::Claiming(claim) = self.state
            && self.claimer_index(claim.secret).is_none()
        {
            let is_withdrawn = step.outbox.withdraw(claim.number);
            if is_withdrawn {
                self.resume_waiting(claim, step);
            }
        }

        while self.is_first_ticket_spent(step.live) {
            let Some(claimer) = self.waiters.pop_front() else { return };
            step.effects.push(Effect::Spent { waiter: claimer.waiter });
            // The claimer may have blocked waiters that the current grant can serve.
            self.serve(step);
        }

        // A queued acquire has already been answered, so a claim may follow it (L13). A lock set's acquire must be
        // cancelled first. If the lock has no request at all, `ask` sends the claim.
        if let Some(LocalWaiter { want: Want::Claim(secret), .. }) = self.waiters.front()
            && self.queued().is_some()
            && self.assembling_set.is_none()
        {
            self.send_claim(**secret, step);
        }
    }

    /// Whether the first waiter is a claimer that cannot get the lock. `is_live` says whether the lease is in force.
    fn is_first_ticket_spent(&self, is_live: bool) -> bool {
        let Some(front) = self.waiters.front() else { return false };
        match front.want {
            // The grant that the secret obtained can end before the claimer is served.
            Want::Claimed => !matches!(self.state, State::Held { .. }),
            // A lock that this session holds is not parked.
            Want::Claim(_) => is_live && matches!(self.state, State::Held { .. } | State::Flushing { .. }),
            Want::Any | Want::Set(_) => false,
        }
    }

    pub(super) fn send_claim(&mut self, secret: TicketSecret, step: &mut Step<'_, W>) {
        let queued = self.queued();
        if let Some((acquire, _)) = queued {
            step.outbox.queued.remove(acquire, &self.name);
        }
        let number = step.outbox.send(Command::Acquire { name: self.name.clone(), mode: Mode::Exclusive });
        step.outbox.tickets.unanswered_requests.insert(number, TicketUse::Claim { secret });
        self.state = State::Claiming(Claim { number, secret, queued });
    }

    pub(super) fn on_claim(&mut self, claim: Claim, outcome: Outcome, step: &mut Step<'_, W>) {
        if let Outcome::AlreadyHeld { token, .. } = outcome {
            // The ticket is still valid. Settling claims again.
            self.release_unused_grant(token, step);
            return self.resume_waiting(claim, step);
        }
        let claimer = self.claimer_index(claim.secret).and_then(|at| self.waiters.remove(at));
        if let Outcome::Granted { token, others_waiting } = outcome {
            let Some(claimer) = claimer else { return self.release(token, self.wanted_mode(), step) };
            self.waiters.push_front(LocalWaiter { want: Want::Claimed, ..claimer });
            return self.accept_grant(token, Mode::Exclusive, others_waiting, step);
        }
        step.effects.extend(claimer.map(|LocalWaiter { waiter, .. }| match outcome {
            Outcome::LimitReached { limit } => Effect::Refuse { waiter, refusal: AcquireRefusal::Limit(limit) },
            Outcome::Denied { reason } => Effect::Refuse { waiter, refusal: AcquireRefusal::Denied(reason) },
            _ => Effect::Spent { waiter },
        }));
        self.resume_waiting(claim, step);
    }

    /// Resends the queued acquire, because the lock ignored its grant notice during the claim.
    fn resume_waiting(&mut self, claim: Claim, step: &mut Step<'_, W>) {
        self.state = State::Unknown;
        if let Some((number, mode)) = claim.queued {
            self.state = State::Asking { number, mode, queued: true };
            step.outbox.ask_again(number, self.name.clone(), mode);
        }
    }
}
