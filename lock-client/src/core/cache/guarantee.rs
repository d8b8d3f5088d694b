//! Keeps a lock for as long as `valid_for` has guaranteed (L28).
//!
//! A user that has read how long its guard is valid may write for that long without checking again. But a guard can
//! become invalid earlier, if the wall clock jumps forward or the application closes the client. The user then counts
//! as *stale*. While a lock has stale users, it serves no other user, and the client neither releases it nor ends the
//! session. A stale user stops counting when it drops its guard, or when the guaranteed boot time has passed.

use lock_protocol::FencingToken;

use super::{CachedLock, GuardKey, State};

/// Users whose guards are invalid, but who may still rely on a guarantee. Those without a grace period all belong to
/// one lease term, because the lock serves no new user until they have stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct StaleUsers {
    count: u32,
    term: u64,
    /// The boot time at which the last guarantee expires, in ns.
    until_ns: u64,
    /// Whether they still count after `until_ns`, because a close is waiting for them (C5).
    is_awaited: bool,
}

impl<W> CachedLock<W> {
    /// Guarantees that the client keeps this guard's grant until the boot time `until_ns`.
    /// Returns false and guarantees nothing if the guard is invalid.
    pub fn guarantee(&mut self, guard: GuardKey, until_ns: u64) -> bool {
        let is_alive = self.is_alive(guard);
        if is_alive {
            self.keep_until(until_ns);
        }
        is_alive
    }

    /// Like [`CachedLock::guarantee`], for a grant's revoke hook.
    pub fn guarantee_hook(&mut self, token: FencingToken, until_ns: u64) -> bool {
        let may_write = self.is_to_flush(token);
        if may_write {
            self.keep_until(until_ns);
        }
        may_write
    }

    /// Lets the current users rely on the grant until this boot time, in ns.
    pub fn keep_until(&mut self, until_ns: u64) {
        if self.users > 0 || self.is_flushing() {
            self.guaranteed_until_ns = self.guaranteed_until_ns.max(until_ns);
        }
    }

    /// The boot time until which stale users may rely on the grant, in ns, or `None` if there are none. The caller must
    /// call [`CachedLock::settle`] at that time.
    pub fn stale_until_ns(&self) -> Option<u64> {
        self.stale_users.map(|stale| if stale.is_awaited { u64::MAX } else { stale.until_ns })
    }

    /// Sets whether the stale users count until they drop their guards, regardless of their guarantee.
    pub(super) fn wait_for_stale_users(&mut self, is_awaited: bool) {
        self.stale_users = self.stale_users.map(|stale| StaleUsers { is_awaited, ..stale });
    }

    /// Counts this many users from the current lease term as stale, if they have a guarantee.
    pub(super) fn make_stale(&mut self, count: u32) {
        if count > 0 && self.guaranteed_until_ns > 0 {
            let stale = self.stale_users.get_or_insert(StaleUsers {
                count: 0,
                term: self.term,
                until_ns: 0,
                is_awaited: false,
            });
            stale.count += count;
            stale.until_ns = stale.until_ns.max(self.guaranteed_until_ns);
        }
    }

    /// Records that a guard from an earlier lease term was dropped.
    pub(super) fn end_stale_guard(&mut self, term: u64) {
        if self.stale_users.is_some_and(|stale| stale.term == term) {
            self.end_stale_user();
        }
    }

    /// Records that one stale user has stopped.
    pub(super) fn end_stale_user(&mut self) {
        let Some(stale) = &mut self.stale_users else { return };
        if stale.count > 1 {
            stale.count -= 1;
        } else {
            self.stale_users = None;
        }
    }

    /// Forgets the stale users if their guarantee has expired.
    pub(super) fn expire_guarantee(&mut self, now_ns: u64) {
        self.stale_users.take_if(|stale| !stale.is_awaited && stale.until_ns <= now_ns);
    }

    /// Forgets the guarantee if no user or hook can rely on it.
    #[inline]
    pub(super) fn forget_unused_guarantee(&mut self) {
        if self.users == 0 && matches!(self.state, State::Held { .. } | State::Releasing { .. }) {
            self.guaranteed_until_ns = 0;
        }
    }

    /// Whether a local user relies on the grant.
    #[inline]
    pub(crate) fn has_users(&self) -> bool {
        self.users > 0 || self.stale_users.is_some() || self.is_kept_for_section()
    }
}
