//! What happens to a lock when its session ends.
//!
//! Closing still honours the guarantees already given to users and hooks (L28, see `guarantee.rs`). `term` is the new
//! lease term, in which the earlier guards are invalid.

use super::{CachedLock, Effect, Grant, State, Step, Upgrader};

impl<W> CachedLock<W> {
    /// The first step of a close that waits for running work (C5). The guards become invalid, and the waiters get an
    /// error. The client keeps a grant until its guards are dropped, or until [`CachedLock::close`].
    pub fn interrupt(&mut self, term: u64, step: &mut Step<'_, W>) {
        if self.closed {
            return;
        }
        self.end_waiters(step);
        // Only a user with a guarantee becomes stale, so give it one that has already expired.
        self.keep_until(1);
        self.suspend(term);
        self.wait_for_stale_users(true);
        self.settle(step);
    }

    /// Handles the end of the session. The waiters get an error, and a grant that was used is flushed if `flushes` is
    /// true. The client forgets any other grant, because ending the session frees it.
    pub fn close(&mut self, term: u64, flushes: bool, step: &mut Step<'_, W>) {
        self.end_waiters(step);
        self.advance_claims(step);
        self.suspend(term);

        // The guards are invalid. The close waits only for their guarantees to expire, not for them to be dropped.
        self.wait_for_stale_users(false);
        self.stale_section = None;
        self.expire_guarantee(step.now_ns);

        match self.state {
            // With `flushes`, the hook runs as it would after a revoke. It starts once no user relies on the grant
            // (L28).
            State::Held { grant, .. } if grant.used && flushes => {
                if !self.has_users() {
                    self.flush(grant, None, step);
                }
            }
            State::Flushing { .. } if flushes => {}
            State::Forced { .. } if flushes => self.settle(step),

            // Without `flushes`, a used grant is not released (L17), but ends with the session. A blocking hook cannot
            // be stopped, so it counts as a user until it returns.
            State::Flushing { grant: Grant { token, .. }, .. } | State::Forced { hook: Some(token), .. } => {
                self.make_stale(1);
                // `make_stale` counts a hook only if it has a guarantee, so only then must the count drop when it
                // returns.
                let hook = if self.guaranteed_until_ns > 0 { Some(token) } else { None };
                self.state = State::Ending { hook };
            }
            State::Held { grant: Grant { used: true, .. }, .. } | State::Forced { .. } => {
                self.state = State::Ending { hook: None };
            }
            State::Ending { .. } => {}
            // If these were forgotten, the client would answer a revoke with a second release.
            State::Releasing { .. } | State::Downgrading { .. } | State::Upgrading { .. } => {}
            _ => self.state = State::Unknown,
        }
    }

    fn end_waiters(&mut self, step: &mut Step<'_, W>) {
        let upgrader = self.upgrader.take();
        if let Some(Upgrader { guard, .. }) = upgrader {
            let term = self.end_grace(guard);
            self.end_cached(term, guard.token);
        }
        self.closed = true;
        let waiters = self.waiters.drain(..).map(|waiter| waiter.waiter);
        let all = waiters.chain(upgrader.map(|upgrader| upgrader.waiter));
        step.effects.extend(all.map(|waiter| Effect::End { waiter }));
        self.assembling_set = None;
    }
}
