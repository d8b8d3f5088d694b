//! A grant that an operator ends by force (L23).
//!
//! The guards of the grant are invalid at once. But their users and the revoke hook may still write,
//! because they rely on the remaining validity that they read before. The client confirms the end
//! with a release, and then the server can grant the lock again. So the client sends this release
//! only when the last guard is dropped and the hook has stopped.
//!
//! If a guard is never dropped, the client confirms the end when the reported validity is over. The
//! server waits for one lease at most.

use lock_protocol::{Command, FencingToken};

use super::{CachedLock, Grant, State, Step};

impl<W> CachedLock<W> {
    /// Takes in the notice that an operator has ended the grant with this token. Makes its guards invalid, and
    /// confirms the end as soon as nothing can write under it. The server repeats the notice until then.
    ///
    /// No guard has reported a validity beyond `valid_until_ns`, boot time.
    pub fn on_forced(&mut self, token: FencingToken, valid_until_ns: u64, step: &mut Step<'_, W>) {
        if token <= self.forced {
            return self.on_forced_again(token, valid_until_ns, step);
        }

        // Tokens only grow, so this grant and all earlier ones are dead.
        self.forced = token;
        match self.state {
            // Users or the revoke hook may still write. `settle` confirms the end when they have stopped.
            State::Held { grant, .. } if grant.token <= token => {
                self.state = State::Forced { token, hook: None, valid_until_ns: Some(valid_until_ns) };
                self.settle(step);
            }
            State::Flushing { grant, .. } if grant.token <= token => {
                self.state = State::Forced { token, hook: Some(grant.token), valid_until_ns: Some(valid_until_ns) };
                self.settle(step);
            }

            // The answer to the unanswered request will say that the grant is gone.
            State::Downgrading { grant, .. } | State::Upgrading { grant, .. } if grant.token <= token => {}
            // The release that is under way confirms the end.
            State::Releasing { token: released, .. } if released == token => {}
            // The grant ends with the session.
            State::Ending { .. } => {}

            // In the other states, the client does not use this grant, so it confirms the end at once.
            State::Unknown => self.release(token, None, step),
            State::Asking { number, mode, queued: true } => {
                // The ended grant may belong to this acquire. Then the acquire has lost its place in the queue.
                step.outbox.ask_again(number, self.name.clone(), mode);
                self.confirm(token, step);
            }
            _ => self.confirm(token, step),
        }
    }

    /// Takes in a repeated notice. Confirms the end if the reported validity is over, even if guards remain.
    fn on_forced_again(&mut self, repeated: FencingToken, until_ns: u64, step: &mut Step<'_, W>) {
        let State::Forced { token, valid_until_ns, .. } = &mut self.state else { return };
        if *token != repeated {
            return;
        }

        // The time from the first notice counts, because no guard has been valid since then.
        let valid_until_ns = *valid_until_ns.get_or_insert(until_ns);
        if step.now_ns >= valid_until_ns {
            self.confirm_forced(repeated, step);
        }
    }

    /// The server does not know the grant: an operator ended it. The notice of that may still come.
    pub(super) fn on_unknown_to_server(&mut self, grant: Grant) {
        self.forced = self.forced.max(grant.token);
        self.state = State::Forced { token: self.forced, hook: None, valid_until_ns: None };
    }

    /// Stops counting the users of the ended grant, and sends the release that confirms its end.
    pub(super) fn confirm_forced(&mut self, token: FencingToken, step: &mut Step<'_, W>) {
        self.users = 0;
        self.exclusive = false;
        self.stale = None;
        self.graces.clear();
        self.uncounted = token;
        self.release(token, self.wanted_mode(), step);
    }

    /// Guards of grants up to this token are invalid. 0 if no grant was ended by force.
    pub fn forced(&self) -> FencingToken {
        self.forced
    }

    /// Releases a grant that the client does not use. This is allowed while another request is
    /// unanswered (L13), because the answer does not matter and the release cannot end another
    /// grant.
    pub(super) fn confirm(&self, token: FencingToken, step: &mut Step<'_, W>) {
        step.outbox.send(Command::Release { name: self.name.clone(), token, requeue: None });
    }
}
