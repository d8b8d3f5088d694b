//! Notices from the server about a lock: revokes and grants.

use lock_protocol::{FencingToken, Mode, RequestNumber};

use super::{CachedLock, State, Step};
use crate::mutant::{self, Mutant};

impl<W> CachedLock<W> {
    /// The server wants a grant back. Returns true if this is new to the client.
    pub fn on_revoke(&mut self, token: FencingToken, target: Option<Mode>, step: &mut Step<'_, W>) -> bool {
        let fresh = self.yielding(target, step.now_ns, false);
        let token = self.revoked_token(token);
        let is_news = match &mut self.state {
            State::Held { grant, yielding } if grant.token == token => {
                if target.is_some_and(|target| target.covers(grant.mode)) {
                    return false;
                }
                match yielding {
                    Some(yielding) => {
                        let lower = yielding.to.is_some() && target.is_none();
                        yielding.to = if lower { None } else { yielding.to };
                        yielding.revoked_ns = step.now_ns;
                        lower
                    }
                    None => {
                        *yielding = Some(fresh);
                        true
                    }
                }
            }
            State::Flushing { grant, revoked, .. } | State::Downgrading { grant, revoked, .. }
                if grant.token == token =>
            {
                let lower = target.is_none() && !*revoked;
                *revoked |= target.is_none();
                lower
            }
            State::Asking { number, mode, queued } => {
                if *queued && self.remembered.is_none_or(|(known, _)| known < token) {
                    // The server has probably granted this acquire, and the notice of the grant is
                    // lost or late.
                    step.outbox.ask_again(*number, self.name.clone(), *mode);
                }
                self.remember(token, target)
            }
            State::Claiming(_) => self.remember(token, target),
            State::Releasing { token: released, .. } if *released < token => self.remember(token, target),
            State::Upgrading { grant, .. } if grant.token <= token => self.remember(token, target),
            // The client has not requested the set yet, so this release cannot end a grant of the
            // set.
            State::Gathering { .. } => {
                self.confirm(token, step);
                true
            }
            State::Unknown if !mutant::is(Mutant::IgnoresUnknownGrant) => {
                self.release(token, None, step);
                true
            }
            _ => false,
        };
        self.settle(step);
        is_news
    }

    /// Whether a revoke keeps new shared users from joining the current ones. A grant that the client
    /// has given up for another reason has no valid user.
    pub(crate) fn is_revoked_under_readers(&self) -> bool {
        self.users > 0 && !self.exclusive && matches!(self.state, State::Held { yielding: Some(_), .. })
    }

    /// The server has repeated all revokes that are due, after this boot time in ns. So an older revoke
    /// has lost its cause.
    pub(crate) fn end_revoke_before(&mut self, asked_ns: u64, step: &mut Step<'_, W>) {
        if self.is_revoked_under_readers()
            && let State::Held { yielding, .. } = &mut self.state
            && yielding.take_if(|yielding| yielding.revoked_ns < asked_ns).is_some()
        {
            self.settle(step);
        }
    }

    fn revoked_token(&self, token: FencingToken) -> FencingToken {
        match &self.state {
            State::Held { grant, .. } if mutant::is(Mutant::RevokeAnyToken) => grant.token,
            _ => token,
        }
    }

    fn remember(&mut self, token: FencingToken, target: Option<Mode>) -> bool {
        let is_news =
            self.remembered.is_none_or(|(known, lowest)| known < token || (known == token && lowest > target));
        if is_news {
            self.remembered = Some((token, target));
        }
        is_news
    }

    /// The server granted a queued acquire, or the acquire that a release carried.
    pub fn on_granted(
        &mut self,
        acquire: RequestNumber,
        token: FencingToken,
        others_waiting: bool,
        step: &mut Step<'_, W>,
    ) {
        match self.state {
            State::Asking { number, mode, .. } if number == acquire => self.granted(token, mode, others_waiting, step),
            // The notice came before the answer to the release.
            State::Releasing { number, requeue: Some(mode), .. } if number == acquire => {
                self.granted(token, mode, others_waiting, step);
            }
            State::Cancelling { .. } if mutant::is(Mutant::KeepsCancelledGrant) => {
                self.granted(token, Mode::Shared, others_waiting, step);
            }
            _ => {}
        }
    }
}
