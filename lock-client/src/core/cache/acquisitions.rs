//! What a lock knows about its recent acquisitions: their cache mode, the tokens they read, and what they waited for.

use lock_protocol::FencingToken;

use super::{CachedLock, Grant, State, Step};

/// A hot lock is released once no acquisition has begun for this long, in ns.
pub(crate) const HOT_IDLE_NS: u64 = 200_000_000;

/// Whether a lock stays cached between acquisitions; see [`crate::LockClient::with_cache_mode`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CacheMode {
    /// The lock stays cached within the limits of [`crate::Builder::cache`]. Acquisitions under the
    /// same grant share its token.
    #[default]
    Explicit,
    /// The lock stays cached only while the client reacquires its locks rapidly: about 100 times a
    /// second, or as fast as the cluster responds. It is released after 200 ms of disuse.
    ///
    /// Reading [`crate::LockGuard::token`] makes the grant end with that acquisition, and a grant whose
    /// token was read is never reused. Only overlapping shared acquisitions see the same token.
    Hot,
    /// The client releases the lock after each acquisition ends. Tokens behave as with `Hot`.
    Never,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Acquisitions {
    /// The latest user does not use explicit caching, so the client keeps an idle grant only if it has decided to.
    pub(super) is_transient: bool,
    /// The highest fencing token that the application has read, or 0.
    pub(super) highest_read_token: u64,
    /// How long the most recently served waiter waited, in ns.
    pub(super) waited_ns: u64,
    /// Whether local waiters knew, after the last step, that the lock was in use.
    is_contended: bool,
    /// The latest boot time at which they knew that, in ns.
    last_contended_ns: Option<u64>,
}

impl<W> CachedLock<W> {
    /// Sets the cache mode of the next user to start waiting or to finish.
    #[inline]
    pub fn on_user(&mut self, cache_mode: CacheMode) {
        self.acquisitions.is_transient = cache_mode != CacheMode::Explicit;
    }

    /// Records that the application has read this fencing token.
    #[inline]
    pub fn on_token_read(&mut self, token: FencingToken) {
        self.acquisitions.highest_read_token = self.acquisitions.highest_read_token.max(token.0);
    }

    /// Gives up the grant with this token, if it has no user and `is_last` agrees (C3). Returns whether
    /// both conditions hold.
    pub(crate) fn end_grant(
        &mut self,
        token: FencingToken,
        is_last: impl FnOnce() -> bool,
        step: &mut Step<'_, W>,
    ) -> bool {
        let is_held = matches!(self.state, State::Held { grant, .. } if grant.token == token);
        let may_end = !(is_held && self.users > 0) && is_last();
        if may_end && is_held {
            self.give_up(step);
        }
        may_end
    }

    /// Whether the client has no reason to keep this idle grant.
    pub(super) fn is_unwanted(&self, grant: Grant) -> bool {
        self.acquisitions.is_transient && self.reuse.last_trial_token != grant.token.0 && self.waiters.is_empty()
    }

    /// Checks a grant that is cached because it is hot. Returns the boot time of the next check in ns, or `None` if the
    /// grant is no longer hot.
    pub(crate) fn check_hot_grant(&mut self, token: FencingToken, step: &mut Step<'_, W>) -> Option<u64> {
        if self.reuse.last_trial_token != token.0 {
            return None;
        }
        let cold_ns = self.last_used_ns.saturating_add(HOT_IDLE_NS);
        if cold_ns > step.now_ns {
            return Some(cold_ns);
        }
        // Going idle is no evidence that locks move between clients, and keeping this one has not delayed anyone.
        self.reuse.cancel_trial();
        self.uncache(step);
        None
    }

    /// Reverses the decision to keep the grant. If the grant is idle, the client releases it. Otherwise the client
    /// decides again when the acquisition ends.
    pub(crate) fn uncache(&mut self, step: &mut Step<'_, W>) {
        self.reuse.last_trial_token = 0;
        self.acquisitions.is_transient = true;
        self.settle(step);
    }

    /// How long the most recently served waiter waited, in ns. A second call returns 0.
    pub(crate) fn take_waited_ns(&mut self) -> u64 {
        std::mem::take(&mut self.acquisitions.waited_ns)
    }

    /// Whether the lock is in use, or its waiters knew it to be in use at or after this boot time (C6).
    pub fn was_in_use_since(&self, since_ns: u64) -> bool {
        self.is_in_use() || self.acquisitions.last_contended_ns.is_some_and(|contended_ns| contended_ns >= since_ns)
    }

    /// Must be called after each step. A flush does not count, because it takes no time without a hook.
    pub(super) fn note_contention(&mut self, now_ns: u64) {
        let is_contended =
            !self.waiters.is_empty() && self.is_in_use() && !matches!(self.state, State::Flushing { .. });
        let was_contended = std::mem::replace(&mut self.acquisitions.is_contended, is_contended);
        if was_contended || is_contended {
            self.acquisitions.last_contended_ns = Some(now_ns);
        }
    }
}
