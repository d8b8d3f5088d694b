//! Waiters are granted a lock in the order in which their requests appear in the log.

use lock_protocol::Mode;

use super::lock_truth::Granted;
use super::{Check, Invariants, Violation};

impl Invariants {
    /// No session is granted a lock while an earlier live session is still waiting for it. Several shared requests may
    /// be granted together. A shared lock set that is also waiting for other locks only blocks exclusive requests.
    pub(super) fn check_fifo_order(&mut self, granted: &[Granted]) -> Check {
        for grant in granted {
            let Some(queue) = self.locks.queues.get(&grant.name) else { continue };
            let before = queue.iter().take_while(|waiter| !waiter.is_of(grant));
            let overtaken = before.filter(|waiter| {
                let is_passed = waiter.is_set && (waiter.mode, grant.mode) == (Mode::Shared, Mode::Shared);
                !is_passed && !granted.iter().any(|other| waiter.is_of(other))
            });
            if let Some(waiter) = overtaken.last() {
                let detail = format!("{grant:?} overtakes {waiter:?}");
                return Err(Violation::new("waiters are served in order", detail));
            }
        }
        for grant in granted {
            if let Some(queue) = self.locks.queues.get_mut(&grant.name) {
                queue.retain(|waiter| !waiter.is_of(grant));
            }
        }
        Ok(())
    }
}
