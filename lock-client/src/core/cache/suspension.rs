//! What happens to a lock's users when the lease runs out (L10, C14).
//!
//! A user without a grace period is lost. It could not tell when it lost the lock, so its grant serves no later
//! exclusive user. The client gives the grant back once the lease is in force again and no user relies on it.
//!
//! A user with a grace period still counts, so the client keeps its grant as it would for a valid guard. When the grace
//! period expires, that user is lost in the same way. A close treats it like a user without a grace period.

use super::{CachedLock, GuardKey, State};
use crate::core::grace::Grace;

/// The lease term of a user that the lock does not count.
const NO_TERM: u64 = u64::MAX;

impl<W> CachedLock<W> {
    /// Gives this grace period to a guard that has none. Returns `None` if the guard is lost.
    pub(crate) fn begin_grace(&mut self, guard: GuardKey, grace: Grace) -> Option<GuardKey> {
        if !self.is_alive(guard) || self.closed {
            return None;
        }
        self.graces.push((guard.term, grace));
        Some(GuardKey { grace, ..guard })
    }

    /// Whether any user with a grace period counts, whether valid or suspended.
    #[inline]
    pub(crate) fn has_grace_users(&self) -> bool {
        !self.graces.is_empty() && !self.closed
    }

    /// A guard's index in `graces`.
    pub(super) fn grace_index(&self, guard: GuardKey) -> Option<usize> {
        self.graces
            .iter()
            .position(|grace| *grace == (guard.term, guard.grace) && guard.token > self.highest_uncounted_token)
    }

    /// The first step in ending an acquisition. Returns the lease term with which the caller should end it.
    #[inline]
    pub(crate) fn end_grace(&mut self, guard: GuardKey) -> u64 {
        let Some(at) = self.grace_index(guard) else { return guard.term };
        self.graces.swap_remove(at);
        if !self.closed {
            return self.term;
        }
        self.end_stale_user();
        NO_TERM
    }

    /// Called when the lease has run out or the session is ending. `term` is the new lease term.
    pub fn suspend(&mut self, term: u64) {
        let lost = self.users - if self.closed { 0 } else { self.graces.len() as u32 };
        self.make_stale(lost);
        self.lose_users(lost);
        self.term = term;
    }

    /// Marks suspended users as lost if their grace period has expired. `is_over` receives the first lease term and the
    /// grace period.
    pub(crate) fn expire_grace_periods(&mut self, is_over: impl Fn(u64, Grace) -> bool) {
        let lost = self.graces.extract_if(.., |(began, grace)| *began < self.term && is_over(*began, *grace)).count();
        self.lose_users(lost as u32);
    }

    /// Stops counting this many users, and keeps their grant from serving a later exclusive user.
    fn lose_users(&mut self, count: u32) {
        self.users -= count;
        self.exclusive &= self.users > 0;
        if count == 0 {
            return self.forget_unused_guarantee();
        }

        let given_up = self.fully_yielded();
        match &mut self.state {
            // Further shared users may join those that remain. Like a grant with a value, this one is released
            // after its last acquisition ends.
            State::Held { grant, .. }
            | State::Flushing { grant, .. }
            | State::Downgrading { grant, .. }
            | State::Upgrading { grant, .. }
                if self.users > 0 =>
            {
                self.highest_published_token = self.highest_published_token.max(grant.token);
            }
            State::Held { yielding, .. } => *yielding = Some(given_up),
            State::Flushing { revoked, .. } | State::Downgrading { revoked, .. } | State::Upgrading { revoked, .. } => {
                *revoked = true;
            }
            _ => {}
        }
        self.forget_unused_guarantee();
    }
}
