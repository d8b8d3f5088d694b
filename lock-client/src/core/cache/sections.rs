//! Keeps the grant of a critical section that has lost its lease (C11).
//!
//! A critical section is stale if it is still running after its lease term has ended. It counts as a user while the
//! lock is Held with its grant, so only a forced release or the end of the session can take the grant away.

use lock_protocol::FencingToken;

use super::{CachedLock, State};

impl<W> CachedLock<W> {
    /// Sets the highest token that a stale critical section keeps, or 0. Call [`CachedLock::settle`] if it has
    /// decreased.
    pub(crate) fn set_stale_section(&mut self, token: FencingToken) {
        // The field stays `None` after the close, which does not wait for critical sections.
        if self.stale_section.is_some() {
            self.stale_section = Some(token);
        }
    }

    pub(crate) fn is_kept_for_section(&self) -> bool {
        matches!(self.state, State::Held { grant, .. } if Some(grant.token) == self.stale_section)
    }
}
