//! Notices from the server about a lock: revokes and grants.
//!
//! A revoke identifies a grant by its token. Its *target* is the mode that the session may keep, or `None` if the
//! session has to release the lock. A revoked lock *yields*: it serves a few of its waiters, and is then given back.

use lock_protocol::{FencingToken, Mode, RequestNumber};

use super::{CachedLock, FirstTurn, State, Step, Yielding};

/// Whether a revoke with this target lets the session keep a grant in this mode.
pub(super) fn may_keep(target: Option<Mode>, mode: Mode) -> bool {
    target.is_some_and(|target| target.covers(mode))
}

impl<W> CachedLock<W> {
    /// Handles the server's request to give a grant back. Returns true if the client did not know about it, or knew
    /// only about a downgrade. The server repeats its revokes, and they can arrive before their grant or after its
    /// release.
    pub fn on_revoke(&mut self, token: FencingToken, target: Option<Mode>, step: &mut Step<'_, W>) -> bool {
        // A revoked lock *yields*: it serves a few more local waiters for a short time, and is then given back (L14).
        // Only a grant that has just arrived owes its first waiter a turn beyond that time.
        let requested = self.new_yielding(target, step.now_ns, FirstTurn::NotOwed);
        let is_news = match &mut self.state {
            State::Held { grant, yielding } if grant.token == token => {
                // A late duplicate of a revoke can ask for a downgrade that has already happened.
                if may_keep(target, grant.mode) {
                    return false;
                }
                Self::begin_or_update_yielding(yielding, requested)
            }
            // The client is already giving the grant back. If that is only a downgrade, a release may have to follow.
            State::Flushing { grant, revoked: must_release, .. }
            | State::Downgrading { grant, revoked: must_release, .. }
                if grant.token == token =>
            {
                let demands_more = target.is_none() && !*must_release;
                if demands_more {
                    *must_release = true;
                }
                demands_more
            }

            // In these four states, the revoked grant may be on its way to the client.
            State::Asking { number, mode, queued } => {
                let is_new_grant = self.early_revoke.is_none_or(|(known, _)| known < token);
                if *queued && is_new_grant {
                    // The server has probably granted this acquire, and the grant notice is lost or late. The server
                    // answers a resent acquire with its current state, and so with the grant.
                    step.outbox.ask_again(*number, self.name.clone(), *mode);
                }
                self.store_early_revoke(token, target)
            }
            State::Claiming(_) => self.store_early_revoke(token, target),
            // A release can request the lock again, and a higher token refers to that next grant.
            State::Releasing { token: released, .. } if *released < token => self.store_early_revoke(token, target),
            // A rejected upgrade keeps the grant, and a successful one begins a later grant. The revoke may refer to
            // either.
            State::Upgrading { grant, .. } if grant.token <= token => self.store_early_revoke(token, target),

            // In these two states, the client expects no grant, so it releases the revoked one (L12).
            State::Gathering { .. } => {
                // The lock must stay ready for its set's request. `release` would change the state, but
                // `release_unused_grant` only sends the release. The set has not been requested yet, so this cannot end
                // one of its grants.
                self.release_unused_grant(token, step);
                true
            }
            State::Unknown => {
                // With `None`, the release does not request the lock again.
                self.release(token, None, step);
                true
            }

            // The revoke refers to another grant, or to one that is already ending. The server repeats it for as long
            // as it applies.
            _ => false,
        };
        self.settle(step);
        is_news
    }

    /// Applies a revoke to a held grant. Returns true for the first revoke, and for one that turns a downgrade into a
    /// release.
    fn begin_or_update_yielding(current: &mut Option<Yielding>, requested: Yielding) -> bool {
        let Some(yielding) = current else {
            *current = Some(requested);
            return true;
        };

        // The first revoke's limits stay in place, so that a repeated revoke admits no further users (L14).
        yielding.revoked_ns = requested.revoked_ns;
        let demands_more = yielding.to.is_some() && requested.to.is_none();
        if demands_more {
            yielding.to = None;
        }
        demands_more
    }

    /// Whether a revoke keeps new shared users from joining the current ones. A grant that the client
    /// has given up for another reason has no valid user.
    pub(crate) fn is_revoked_under_readers(&self) -> bool {
        self.users > 0 && !self.exclusive && matches!(self.state, State::Held { yielding: Some(_), .. })
    }

    /// Called when the server has repeated all outstanding revokes since this boot time, in ns, so that any older
    /// revoke no longer applies.
    pub(crate) fn clear_revoke_older_than(&mut self, asked_ns: u64, step: &mut Step<'_, W>) {
        if self.is_revoked_under_readers()
            && let State::Held { yielding, .. } = &mut self.state
            && yielding.is_some_and(|yielding| yielding.revoked_ns < asked_ns)
        {
            *yielding = None;
            self.settle(step);
        }
    }

    /// Stores a revoke until its grant arrives. Returns false and keeps the stored revoke, unless this one is for a
    /// later grant or lets the session keep less of the same grant.
    fn store_early_revoke(&mut self, token: FencingToken, target: Option<Mode>) -> bool {
        let is_news =
            self.early_revoke.is_none_or(|(known, lowest)| known < token || (known == token && lowest > target));
        if is_news {
            self.early_revoke = Some((token, target));
        }
        is_news
    }

    /// Handles the server's grant of a queued acquire, or of the acquire that a release carried.
    pub fn on_granted(
        &mut self,
        acquire: RequestNumber,
        token: FencingToken,
        others_waiting: bool,
        step: &mut Step<'_, W>,
    ) {
        match self.state {
            State::Asking { number, mode, .. } if number == acquire => {
                self.accept_grant(token, mode, others_waiting, step)
            }
            // The notice arrived before the answer to the release.
            State::Releasing { number, requeue: Some(mode), .. } if number == acquire => {
                self.accept_grant(token, mode, others_waiting, step);
            }
            _ => {}
        }
    }
}
