//! Acquisitions of a lock that is cached and free, which need neither a request nor an effect.

use lock_protocol::{FencingToken, Mode};

use super::{CachedLock, GuardKey, State};

impl<W> CachedLock<W> {
    /// The fast path of an acquire: if the lock is cached and free, gives it to a new user and
    /// returns the fencing token. Otherwise returns `None`.
    #[inline]
    pub fn start_cached(&mut self, mode: Mode, term: u64, now_ns: u64) -> Option<FencingToken> {
        let free = self.is_free_for(mode);
        let State::Held { grant, yielding: None } = &mut self.state else { return None };
        if !free || self.closed || !self.waiters.is_empty() || term != self.term || !grant.mode.covers(mode) {
            return None;
        }
        grant.used = true;
        self.reuse.end_trial(true);
        self.users += 1;
        self.exclusive = mode == Mode::Exclusive;
        self.last_used_ns = now_ns;
        Some(grant.token)
    }

    /// The fast path for a dropped guard. Returns false if the caller must call [`CachedLock::settle`].
    #[inline]
    pub fn end_cached(&mut self, term: u64, token: FencingToken) -> bool {
        // Guards with tokens up to `highest_uncounted_token` stopped being counted when the client confirmed their
        // forced release.
        if term == self.term && token > self.highest_uncounted_token {
            self.users -= 1;
            self.exclusive = false;
            self.forget_unused_guarantee();
        } else if token > self.highest_uncounted_token {
            self.end_stale_guard(term);
        }

        // Settling is needed if a user is waiting, if the lock is not simply held, or if a value has lost its user
        // (L27).
        self.waiters.is_empty()
            && matches!(self.state, State::Held { yielding: None, .. })
            && (self.users > 0 || !self.has_value())
    }

    /// The grant, if the shell may lend it to successive users without calling the core. The shell must call
    /// [`CachedLock::on_recalled`] before any other method.
    pub(crate) fn lendable_grant(&self) -> Option<GuardKey> {
        let State::Held { grant, .. } = self.state else { return None };
        // The core must see the acquisition that wins a trial.
        let is_lendable =
            grant.used && self.is_idle() && !self.closed && !self.has_value() && !self.reuse.is_on_trial();
        is_lendable.then_some(GuardKey::new(grant.token, grant.mode, self.term))
    }

    /// The shell has stopped lending the grant. `user` is the mode of a user that still has it.
    pub(crate) fn on_recalled(&mut self, user: Option<Mode>, last_used_ns: u64) {
        self.users = u32::from(user.is_some());
        self.exclusive = user == Some(Mode::Exclusive);
        self.last_used_ns = self.last_used_ns.max(last_used_ns);
    }
}
