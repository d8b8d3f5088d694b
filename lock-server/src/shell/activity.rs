//! A summary of this member's lock table, for operators and tools.

use std::time::Duration;

use lock_protocol::Activity;
use rsm::Handle;

use crate::shell::application::LockApplication;

/// How long an activity request waits for the replica thread.
const VISIT_TIMEOUT: Duration = Duration::from_millis(500);

/// Summarises the lock table. `None` on a witness, or if the replica thread is too busy to answer.
pub(crate) async fn activity(handle: &Handle) -> Option<Activity> {
    let visit = handle.visit(|application: &mut LockApplication| {
        let machine = application.machine();
        let statistics = machine.statistics();
        Activity {
            sessions: machine.session_count() as u64,
            locks: machine.lock_count() as u64,
            waiters: statistics.waiters + machine.semaphore_counts().1.waiting,
            grants: statistics.granted_at_once + statistics.waits.count(),
            expired: statistics.expired_sessions,
        }
    });
    tokio::time::timeout(VISIT_TIMEOUT, visit).await.ok().flatten()
}
