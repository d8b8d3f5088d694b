//! The read-only queries that the shell can make about a lock.

use lock_protocol::{LockName, Mode, RequestNumber};

use super::{CachedLock, State};

impl<W> CachedLock<W> {
    /// The lock's name.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// The lease term for new guards.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether the client knows that the lock is in use or has earlier waiters. These can be local
    /// users, or other sessions that the server has reported.
    pub fn is_in_use(&self) -> bool {
        match self.state {
            State::Held { .. } => self.has_users(),
            State::Asking { queued, .. } => queued,
            // The set is an earlier waiter only for the users behind it.
            State::Gathering { .. } => self.waiters.len() > 1,
            State::Flushing { .. } | State::Forced { .. } => true,
            _ => false,
        }
    }

    /// The request number of the unanswered release.
    pub fn releasing(&self) -> Option<RequestNumber> {
        match self.state {
            State::Releasing { number, .. } => Some(number),
            _ => self.passed_release,
        }
    }

    /// Whether a local user holds the lock in a mode that conflicts with this one.
    pub fn is_used_against(&self, mode: Mode) -> bool {
        self.users > 0 && (self.exclusive || mode == Mode::Exclusive)
    }

    /// Answers a question from the primary (L45): whether a local user has a valid guard that conflicts with this mode.
    /// `live_term` is the lease term, if the lease is in force.
    pub(crate) fn has_conflicting_valid_user(&self, mode: Mode, live_term: Option<u64>) -> bool {
        // The users of a forced grant still count, and so does one that has given up its guard for an upgrade.
        let has_grant = matches!(self.state, State::Held { .. } | State::Flushing { .. } | State::Downgrading { .. });
        has_grant && self.is_used_against(mode) && !self.closed && live_term == Some(self.term)
    }

    /// Whether the lock is cached: the session holds it, but no user holds it or is waiting for it.
    pub fn is_idle(&self) -> bool {
        self.users == 0 && self.waiters.is_empty() && matches!(self.state, State::Held { yielding: None, .. })
    }

    /// Whether the lock is not cached, and no local user holds it or is waiting for it.
    pub(crate) fn is_unused_locally(&self) -> bool {
        self.users == 0 && self.waiters.is_empty() && !matches!(self.state, State::Held { .. })
    }

    /// Whether the client can forget this entry.
    pub fn is_unknown(&self) -> bool {
        !self.is_wanted() && self.state == State::Unknown
    }

    /// Whether a local user holds the lock or is waiting for it.
    pub fn is_wanted(&self) -> bool {
        self.has_users() || !self.waiters.is_empty()
    }

    /// The boot time at which a user last acquired the lock, in ns.
    pub fn last_used_ns(&self) -> u64 {
        self.last_used_ns
    }
}
