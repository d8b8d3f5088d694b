//! The steps of a try-acquire, for a caller that acquires the locks itself, for example to show its progress.

use lock_protocol::Mode;

use crate::api::client::LockClient;
use crate::shell::locks::tries;
use crate::shell::locks::unused::Unused;

impl LockClient {
    /// Asks once, before an acquire, whether another session is using one of these locks. False can also mean
    /// "unknown".
    pub async fn is_used_elsewhere(&self, locks: &[(&str, Mode)]) -> bool {
        // The acquire reports the error.
        let Ok((_wanted, locals)) = self.locals(locks) else { return false };
        tries::ask_before_acquire(&self.parts().locks, &locals).await
    }

    /// Resolves when an acquire of these locks is waiting, and the primary reports that another session is using one of
    /// them.
    pub async fn until_used_elsewhere(&self, locks: &[(&str, Mode)]) {
        match self.locals(locks) {
            Ok((_wanted, locals)) => tries::until_used_elsewhere(&self.parts().locks, &locals).await,
            // The acquire reports the error.
            Err(_) => std::future::pending().await,
        }
    }

    /// Makes other clients' try-acquires wait for this lock instead of failing; see [`Unused`]. Returns `None` if no
    /// such lock can exist.
    pub fn mark_unused(&self, name: &str) -> Option<Unused> {
        self.wanted(name).ok().map(|wanted| Unused::new(wanted.local()))
    }
}
