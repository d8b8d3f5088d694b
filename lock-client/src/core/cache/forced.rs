//! Handles a grant that an operator forcibly releases (L23).
//!
//! The grant's guards become invalid immediately, but their users and the revoke hook may still write, because they
//! rely on the remaining time that they read earlier. The client confirms the forced release with a release of its own,
//! after which the server can grant the lock again. It therefore sends that release only once the last guard is dropped
//! and the hook has stopped.
//!
//! If a guard is never dropped, the client confirms once the reported remaining time has passed. The server waits for
//! at most one lease.

use lock_protocol::{Command, FencingToken};

use super::{CachedLock, Grant, State, Step};

impl<W> CachedLock<W> {
    /// Handles the notice that an operator has ended the grant with this token. Invalidates its guards, and confirms as
    /// soon as nothing can write under it. The server repeats the notice until then.
    ///
    /// `valid_until_ns` is a boot time beyond which no guard has reported being valid.
    pub fn on_forced(&mut self, token: FencingToken, valid_until_ns: u64, step: &mut Step<'_, W>) {
        if token <= self.highest_forced_token {
            return self.on_forced_again(token, valid_until_ns, step);
        }

        // Tokens only increase, so this grant and all earlier ones are dead.
        self.highest_forced_token = token;
        match self.state {
            // Users or the revoke hook may still write. `settle` confirms once they have stopped.
            State::Held { grant, .. } if grant.token <= token => {
                self.state = State::Forced { token, hook: None, valid_until_ns: Some(valid_until_ns) };
                self.settle(step);
            }
            State::Flushing { grant, .. } if grant.token <= token => {
                self.state = State::Forced { token, hook: Some(grant.token), valid_until_ns: Some(valid_until_ns) };
                self.settle(step);
            }

            // The answer to the pending request will say that the grant is gone.
            State::Downgrading { grant, .. } | State::Upgrading { grant, .. } if grant.token <= token => {}
            // The release that is in flight serves as the confirmation.
            State::Releasing { token: released, .. } if released == token => {}
            // The grant ends with the session.
            State::Ending { .. } => {}

            // In the other states, the client is not using this grant, so it confirms immediately.
            State::Unknown => self.release(token, None, step),
            State::Asking { number, mode, queued: true } => {
                // The ended grant may belong to this acquire, in which case the acquire has lost its place in the
                // queue.
                step.outbox.ask_again(number, self.name.clone(), mode);
                self.release_unused_grant(token, step);
            }
            _ => self.release_unused_grant(token, step),
        }
    }

    /// Handles a repeated notice. Confirms if the reported remaining time has passed, even if guards remain.
    fn on_forced_again(&mut self, repeated: FencingToken, until_ns: u64, step: &mut Step<'_, W>) {
        let State::Forced { token, valid_until_ns, .. } = &mut self.state else { return };
        if *token != repeated {
            return;
        }

        // Use the time from the first notice, because no guard has been valid since then.
        let valid_until_ns = *valid_until_ns.get_or_insert(until_ns);
        if step.now_ns >= valid_until_ns {
            self.confirm_forced(repeated, step);
        }
    }

    /// The server does not know the grant, because an operator ended it. The notice may still arrive.
    pub(super) fn on_grant_unknown_to_server(&mut self, grant: Grant) {
        self.highest_forced_token = self.highest_forced_token.max(grant.token);
        self.state = State::Forced { token: self.highest_forced_token, hook: None, valid_until_ns: None };
    }

    /// Stops counting the users of the ended grant, and sends the release that confirms its end.
    pub(super) fn confirm_forced(&mut self, token: FencingToken, step: &mut Step<'_, W>) {
        self.users = 0;
        self.exclusive = false;
        self.stale_users = None;
        self.graces.clear();
        self.highest_uncounted_token = token;
        self.release(token, self.wanted_mode(), step);
    }

    /// Guards for grants up to this token are invalid. 0 if no grant was forcibly released.
    pub fn forced(&self) -> FencingToken {
        self.highest_forced_token
    }

    /// Releases a grant that the client is not using. This is allowed while another request is unanswered (L13),
    /// because the answer does not matter and the release cannot end another grant.
    pub(super) fn release_unused_grant(&self, token: FencingToken, step: &mut Step<'_, W>) {
        step.outbox.send(Command::Release { name: self.name.clone(), token, requeue: None });
    }
}
